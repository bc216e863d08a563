/** Admits an external autoscaler, whose long-lived token opens only `GET /api/autoscale`. */
import type { IncomingMessage } from 'node:http'
import { MeshError } from '../../base/errors.ts'
import { AUTOSCALE_TOKEN_SCOPE, CACHE_TOKEN_PREFIX } from '../../wire/caches/caches.ts'
import { pathOf } from '../../wire/routes/route-path.ts'
import type { LazyCaches } from '../caches/lazy-caches.ts'
import { bearerTokenIn } from './web/web-authenticator.ts'

const PATH: string = pathOf('GET /api/autoscale')

/** Returns the cache token of a request for that route; undefined for any other request. */
export function autoscalerTokenIn({ method, url, headers }: IncomingMessage): string | undefined {
  if (method !== 'GET' || url !== PATH) return undefined
  const text = bearerTokenIn(headers.authorization ?? '')
  return text?.startsWith(CACHE_TOKEN_PREFIX) === true ? text : undefined
}

/** Throws MESH0607 unless the token is valid and was made for autoscalers. */
export async function checkAutoscalerToken(caches: LazyCaches, text: string): Promise<void> {
  const identity = await (await caches.get()).access.identify({ kind: 'token', text })
  // Older versions allowed a real cache of this name.
  const isCache = caches.catalog.current?.byName.has(AUTOSCALE_TOKEN_SCOPE) === true
  if (isCache || !identity.mayRead(AUTOSCALE_TOKEN_SCOPE))
    throw new MeshError('MESH0607', 'this token is not for an autoscaler', {
      hints: [`make one: mesh token pass --cache ${AUTOSCALE_TOKEN_SCOPE}`],
    })
}
