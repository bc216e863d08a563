/** Finds results in the local manifests of versions 0.3 and 0.4, which an object's record has replaced (ADR 60). */
import { sha256, type Digest } from '../../wire/core/digest.ts'
import type { CachedResult } from './cached-results.ts'
import type { LocalCache } from './local-cache.ts'
import { Manifest, ManifestEntries, type LazySplitKey } from './manifest.ts'

/** Also copies the result to `key`, where the record will look for it. */
export async function findInOlderManifest(
  cache: LocalCache,
  { object, key }: { readonly object: string; readonly key: Digest },
  splitKey: LazySplitKey,
  find: (key: Digest) => Promise<CachedResult | undefined>,
): Promise<CachedResult | undefined> {
  // Those versions left this entry for each object that they compiled.
  const split = cache.get('last', sha256(object)) && splitKey()
  if (split === undefined) return undefined
  const manifest = new Manifest(split, '')
  const stored: unknown = JSON.parse(cache.get('manifest', manifest.key)?.toString() ?? '[]')
  for (const match of manifest.matchesIn(ManifestEntries.safeParse(stored).data ?? [])) {
    const result = await find(match.key)
    const entry = result && match.accepts(result) && cache.get('result', match.key)
    if (!entry) continue
    cache.set('result', key, entry)
    return result
  }
  return undefined
}
