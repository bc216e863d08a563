/**
 * The types of handlers and clients, derived from the route table.
 *
 * Loading the table would build every schema of the API at each start of `mesh`. So a client passes the one schema that
 * it needs, and `Reader` has the compiler compare that with the table.
 */
import type * as z from 'zod'
import type { ROUTES_BY_TAG } from './route-table.ts'

type Tags = typeof ROUTES_BY_TAG
/** The rows of all tags in one object: inferring a parameter from a union of functions gives the intersection. */
type Rows = { [T in keyof Tags]: (rows: Tags[T]) => void }[keyof Tags] extends (
  rows: infer All,
) => void
  ? All
  : never

/** A method and a path, such as `GET /api/jobs/{id}`. */
export type RouteName = keyof Rows

/** The routes that respond with one JSON value. */
export type JsonRouteName = {
  [N in RouteName]: Rows[N] extends { response: z.ZodType } ? N : never
}[RouteName]

type Column<N extends RouteName, K extends string> = Rows[N] extends { readonly [P in K]?: infer V }
  ? NonNullable<V>
  : never
type SchemaOf<C> = C extends { lines: infer S extends z.ZodType } ? S : Extract<C, z.ZodType>
type BodySchema<N extends RouteName> = SchemaOf<Column<N, 'body'>>
type ResponseSchema<N extends RouteName> = SchemaOf<Column<N, 'response'>>

/** A value to be serialized, which may be read-only at any depth. */
type Sent<T> = T extends string | number | boolean | null | undefined
  ? T
  : T extends object
    ? { readonly [K in keyof T]: Sent<T[K]> }
    : T

/** The body as a handler receives it. */
export type BodyOf<N extends RouteName> = z.output<BodySchema<N>>
/** The response as a client receives it; for a stream of lines, one line. */
export type ResponseOf<N extends RouteName> = z.output<ResponseSchema<N>>
/** What the handler of a JSON route returns. */
export type ReplyOf<N extends RouteName> = Sent<z.input<ResponseSchema<N>>>

/** A schema that accepts each response of the route. It may read fewer fields than the route has. */
export type Reader<N extends RouteName, Output, Input> = z.ZodType<Output, Input> &
  (z.input<ResponseSchema<N>> extends Input ? unknown : { readonly doesNotRead: N })

/** A path has at most one variable. */
type Variable<N> = N extends `${string}{${string}}${string}` ? { readonly id: string } : unknown
export type QueryName<N extends RouteName> = [Column<N, 'query'>] extends [never]
  ? never
  : keyof z.input<Column<N, 'query'>>
export type QueryOf<N extends RouteName> = {
  readonly [K in QueryName<N>]?: string | number | undefined
}
type Query<N extends RouteName> = [QueryName<N>] extends [never]
  ? unknown
  : { readonly query?: QueryOf<N> }
/** The body as a client passes it. */
export type SentBody<N extends RouteName> = Sent<z.input<BodySchema<N>>>
type Body<N extends RouteName> = [BodySchema<N>] extends [never]
  ? unknown
  : [Column<N, 'isBodyOptional'>] extends [never]
    ? { readonly body: SentBody<N> }
    : { readonly body?: SentBody<N> }

/** The variable of a route's path, and its query. */
export type PathArguments<N extends RouteName> = Variable<N> & Query<N>
export type CallArguments<N extends RouteName> = PathArguments<N> & Body<N>

/** A last parameter of type `T`, which may be left out if it has no required property. */
export type Last<T> = object extends T ? [given?: T & object] : [given: T & object]
