/** Queries about named caches, with a clear error if the root is too old to support them. */
import * as z from 'zod'
import { hasCode, MeshError } from '../../base/errors.ts'
import { CacheDetail, CacheName, type TrafficTimeRange } from '../../wire/caches/caches.ts'
import type { Client } from '../../client/api/client.ts'
import { ignoreNotFound } from '../../client/api/not-found.ts'

/** Validates a cache name. Throws MESH0002. */
export function cacheNameOf(text: string): string {
  const name = CacheName.safeParse(text)
  if (name.success) return name.data
  throw new MeshError('MESH0002', `${JSON.stringify(text)}: ${name.error.issues[0]?.message}`)
}

/** Awaits a query, converting "not found" to MESH0121 if the root does not support named caches. */
export async function requireCacheSupport<T>(client: Client, asked: Promise<T>): Promise<T> {
  try {
    return await asked
  } catch (error) {
    if (!hasCode(error, 'MESH0601')) throw error
    if ((await ignoreNotFound(client.call('GET /api/caches', z.array(z.unknown())))) !== undefined)
      throw error
    throw new MeshError('MESH0121', 'the root of this mesh has a version without named caches', {
      cause: error,
      hints: ['upgrade the root; mesh nodes --json has the version of each node'],
    })
  }
}

export const fetchCache = (
  client: Client,
  name: string,
  span: TrafficTimeRange,
): Promise<CacheDetail> =>
  requireCacheSupport(
    client,
    client.call('GET /api/caches/{id}', CacheDetail, { id: name, query: { span } }),
  )
