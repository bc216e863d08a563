/** Builds the path of a call from the name of its route. It loads no schema, so the dashboard uses it too. */
import type { Last, PathArguments, ResponseOf, RouteName, SentBody } from './route-types.ts'

/** A path and query, with the types of their response and body. The properties exist only for the compiler. */
export type ApiPath<Response, Body = unknown> = string & {
  readonly response?: Response
  readonly body?: Body
}

/** The arguments of any route, for functions whose signature has checked them. */
export interface UncheckedArguments {
  readonly id?: string
  readonly query?: Readonly<Record<string, string | number | undefined>>
  readonly body?: unknown
}

/** Returns the path and query of a call, percent-encoded. Undefined parameters are left out. */
export const pathOf = <N extends RouteName>(
  route: N,
  ...given: Last<PathArguments<N>>
): ApiPath<ResponseOf<N>, SentBody<N>> => fillPath(route, given[0])

export function fillPath(route: string, given: UncheckedArguments = {}): string {
  const path = route
    .slice(route.indexOf(' ') + 1)
    .replace(/\{\w+\}/, encodeURIComponent(given.id ?? ''))
  const query = Object.entries(given.query ?? {}).flatMap(([name, value]): [string, string][] =>
    value === undefined ? [] : [[name, String(value)]],
  )
  return query.length === 0 ? path : `${path}?${new URLSearchParams(query).toString()}`
}
