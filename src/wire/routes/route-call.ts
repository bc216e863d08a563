/** Calls a route of the table over any transport between the parts of a node, or between nodes. */
import { parseWith } from '../codec/cbor.ts'
import { fillPath, type UncheckedArguments } from './route-path.ts'
import type { CallArguments, JsonRouteName, Last, Reader } from './route-types.ts'

/** Sends a GET, or a POST if the JSON body is not empty. Returns the JSON response, and throws an error response. */
export type AskJson = (path: string, body: string) => Promise<unknown>

/** The routes that an `AskJson` can call. */
type AskedRouteName = Extract<JsonRouteName, `${'GET' | 'POST'} ${string}`>

function encode(route: string, given: UncheckedArguments = {}): [path: string, body: string] {
  return [fillPath(route, given), route.startsWith('GET ') ? '' : JSON.stringify(given.body ?? {})]
}

/** Returns the path and body of a call, for a caller that reads the response's status itself. */
export const encodeCall = <N extends AskedRouteName>(
  route: N,
  ...given: Last<CallArguments<N>>
): [path: string, body: string] => encode(route, given[0])

/** Calls a route, and parses its response. Throws the error of the response, or MESH0210 if it is malformed. */
export async function callRoute<N extends AskedRouteName, Output, Input>(
  ask: AskJson,
  route: N,
  schema: Reader<N, Output, Input>,
  ...given: Last<CallArguments<N>>
): Promise<Output> {
  const answer = await ask(...encode(route, given[0]))
  return parseWith(schema, answer, `the response to ${route}`)
}
