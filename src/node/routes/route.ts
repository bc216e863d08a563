/** One row of the route table. */
import type * as z from 'zod'
import type { OperationName } from '../../wire/trust/roles.ts'

/**
 * The permission that a route requires: an operation of the role table, or one of these.
 * - `read`, `steer`: access to the request or job in the path, which the coordinator checks.
 * - `nothing`: any member. `public`: no credentials. `machine`: only on the Unix sockets.
 */
export type Permission = OperationName | 'read' | 'steer' | 'nothing' | 'public' | 'machine'

/** A media type, or JSON by a schema of scripts/openapi-schemas.ts: `Name`, `Name[]`, or `Name lines` for a stream. */
export type BodyContentType = string

export interface Route {
  readonly summary: string
  readonly description?: string
  readonly needs: Permission
  /** Set if visitors of the dashboard may call the route without a role, as they may all routes that need `read`. */
  readonly isForVisitors?: true
  /** The name of the command in the audit log; absent for routes that are not logged. */
  readonly audit?: string
  /** Set if the body must never be logged. */
  readonly isSecret?: true
  readonly query?: z.ZodObject
  readonly headers?: z.ZodObject
  readonly body?: BodyContentType
  readonly isBodyOptional?: true
  /** The response's content; absent if it has no body. */
  readonly response?: BodyContentType
  /** HTTP status on success; 200 by default. */
  readonly status?: number
  /** Descriptions of other statuses that have no problem document. */
  readonly others?: Readonly<Record<number, string>>
}
