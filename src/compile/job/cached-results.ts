/**
 * Results in the local cache. A result from the mesh is stored with the mesh's invalidation stamp, which changes when a
 * worker is revoked or withdraws results. An entry with another stamp is a miss, so the mesh decides again.
 */
import type { Random } from '../../base/random.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { LocalCache } from './local-cache.ts'
import { Manifest, ManifestEntries, type SplitKey } from './manifest.ts'
import { decodeResult, type Result } from './result.ts'

export const LOCAL_RESULT_STAMP = 'local'

export function storeResult(cache: LocalCache, key: Digest, bytes: Buffer, stamp: string): void {
  cache.set('result', key, Buffer.from(`${stamp}\n`), bytes)
}

export async function findResult(
  cache: LocalCache,
  key: Digest,
  currentStamp: () => Promise<string | undefined>,
): Promise<Result | undefined> {
  const entry = cache.get('result', key)
  if (entry === undefined) return undefined
  const end = entry.indexOf('\n')
  const stamp = entry.toString('utf8', 0, end)
  const isValid = stamp === LOCAL_RESULT_STAMP || stamp === (await currentStamp())
  return isValid ? decodeResult(entry.subarray(end + 1)) : undefined
}

/** Finds the result of a compile that differs only in inputs which that compile did not use. */
export async function findEquivalentResult(
  cache: LocalCache,
  split: SplitKey,
  currentStamp: () => Promise<string | undefined>,
): Promise<Result | undefined> {
  const manifest = new Manifest(split)
  for (const match of manifest.matchesIn(entriesOf(cache, manifest))) {
    const result = await findResult(cache, match.key, currentStamp)
    if (result !== undefined && match.accepts(result)) return result
  }
  return undefined
}

/** Lets `findEquivalentResult` find the result that is stored under `key`. */
export function listResult(
  cache: LocalCache,
  split: SplitKey,
  { key, result }: { readonly key: Digest; readonly result: Result },
  random: Random,
): void {
  const manifest = new Manifest(split)
  const entries = manifest.extend(entriesOf(cache, manifest), result, { key }, random)
  if (entries) cache.set('manifest', manifest.key, Buffer.from(JSON.stringify(entries)))
}

const entriesOf = (cache: LocalCache, { key }: Manifest): ManifestEntries =>
  ManifestEntries.safeParse(JSON.parse(cache.get('manifest', key)?.toString() ?? '[]')).data ?? []
