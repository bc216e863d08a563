/**
 * Results in the local cache. A result from the mesh is stored with the mesh's invalidation stamp, which changes when a
 * worker is revoked or withdraws results. An entry with another stamp is a miss, so the mesh decides again.
 */
import type { Digest } from '../../wire/core/digest.ts'
import type { LocalCache } from './local-cache.ts'
import { decodeResult, type Result } from './result.ts'

export const LOCAL_RESULT_STAMP = 'local'

export interface CachedResult extends Result {
  /** The CPU time of its compile. Entries of version 0.4 have none. */
  readonly cpuMs: number | undefined
}

export function cacheResult(
  cache: LocalCache,
  key: Digest,
  bytes: Buffer,
  { stamp, cpuMs }: { readonly stamp: string; readonly cpuMs?: number | undefined },
): void {
  cache.set('result', key, Buffer.from(`${[stamp, cpuMs ?? []].flat().join('\t')}\n`), bytes)
}

export async function findResult(
  cache: LocalCache,
  key: Digest,
  currentStamp: () => Promise<string | undefined>,
): Promise<CachedResult | undefined> {
  const entry = cache.get('result', key)
  if (entry === undefined) return undefined
  const end = entry.indexOf('\n')
  const [stamp, ms] = entry.toString('utf8', 0, end).split('\t')
  const isValid = stamp === LOCAL_RESULT_STAMP || stamp === (await currentStamp())
  const result = isValid ? decodeResult(entry.subarray(end + 1)) : undefined
  return result && { ...result, cpuMs: ms === undefined ? undefined : Number(ms) }
}
