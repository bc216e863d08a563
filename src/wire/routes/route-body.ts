/** Parses the body of an incoming call with the schema of its row in the route table. */
import assert from 'node:assert/strict'
import * as z from 'zod'
import { parseWith } from '../codec/cbor.ts'
import { ROUTES } from './route-table.ts'
import type { BodyOf, RouteName } from './route-types.ts'

/** An absent body is read as `{}`. Throws MESH0210. */
export function parseBody<N extends RouteName>(route: N, json: unknown): BodyOf<N>
export function parseBody(route: string, json: unknown = {}): unknown {
  const schema = ROUTES.get(route)?.body
  assert(schema instanceof z.ZodType, `${route} takes no JSON`)
  return parseWith(schema, json, `the body of ${route}`)
}
