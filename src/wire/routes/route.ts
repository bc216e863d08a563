/** One row of the route table, and the functions that write one. */
import type * as z from 'zod'
import type { OperationName } from '../trust/roles.ts'

/**
 * The permission that a route requires: an operation of the role table, or one of these.
 * - `read`, `steer`: access to the request or job in the path, which the coordinator checks.
 * - `nothing`: any member. `public`: no credentials. `machine`: only on the Unix sockets.
 */
export type Permission = OperationName | 'read' | 'steer' | 'nothing' | 'public' | 'machine'

/** What a body holds: JSON of a schema, one such value on each line, or bytes of a media type. */
export type Content = z.ZodType | { readonly lines: z.ZodType } | `${string}/${string}`

interface Details {
  readonly description?: string
  /** Set if visitors of the dashboard may call the route without a role, as they may all routes that need `read`. */
  readonly isForVisitors?: true
  /** The name of the command in the audit log; absent for routes that are not logged. */
  readonly audit?: string
  /** Set if the body must never be logged. */
  readonly isSecret?: true
  readonly query?: z.ZodObject
  readonly headers?: z.ZodObject
  readonly isBodyOptional?: true
  /** HTTP status on success; 200 by default. */
  readonly status?: number
  /** Descriptions of other statuses that have no problem document. */
  readonly others?: Readonly<Record<number, string>>
}

export interface Route<
  Body extends Content | undefined = Content | undefined,
  Response extends Content | undefined = Content | undefined,
> extends Details {
  readonly summary: string
  readonly needs: Permission
  readonly body: Body
  readonly response: Response
}

/** The details whose types the types of clients and handlers depend on. */
interface TypedDetails<Query, IsBodyOptional> {
  readonly query?: Query
  readonly isBodyOptional?: IsBodyOptional
}

type Row<B extends Content | undefined, R extends Content | undefined, Q, O = never> = Omit<
  Route<B, R>,
  keyof TypedDetails<Q, O>
> &
  TypedDetails<Q, O>

export const post = <
  B extends Content | undefined,
  R extends Content | undefined,
  Q extends z.ZodObject = never,
  O extends true = never,
>(
  needs: Permission,
  summary: string,
  body: B,
  response: R,
  details: Details & TypedDetails<Q, O> = {},
): NoInfer<Row<B, R, Q, O>> => ({ needs, summary, body, response, ...details })

export const get = <R extends Content, Q extends z.ZodObject = never>(
  needs: Permission,
  summary: string,
  response: R,
  details: Details & TypedDetails<Q, never> = {},
): NoInfer<Row<undefined, R, Q>> => post(needs, summary, undefined, response, details)

/** Returns the row of HEAD for that of GET. */
export const head = <Q>(route: Row<undefined, Content, Q>): Row<undefined, undefined, Q> => ({
  ...route,
  summary: `${route.summary} (headers only)`,
  response: undefined,
})
