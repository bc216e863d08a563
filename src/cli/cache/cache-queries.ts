/** Queries about named caches. */
import { MeshError } from '../../base/errors.ts'
import { CacheDetail, CacheName, type TrafficTimeRange } from '../../wire/caches/caches.ts'
import type { Client } from '../../client/api/client.ts'

/** Validates a cache name. Throws MESH0002. */
export function cacheNameOf(text: string): string {
  const name = CacheName.safeParse(text)
  if (name.success) return name.data
  throw new MeshError('MESH0002', `${JSON.stringify(text)}: ${name.error.issues[0]?.message}`)
}

export const fetchCache = (
  client: Client,
  name: string,
  span: TrafficTimeRange,
): Promise<CacheDetail> =>
  client.call('GET /api/caches/{id}', CacheDetail, { id: name, query: { span } })
