/** On-disk cache of the sha256 of host programs, by path, size, times and inode. Hashing them all takes a second. */
import { readFileSync, realpathSync, renameSync, statSync, writeFileSync } from 'node:fs'
import * as z from 'zod'
import { BoundedMap } from '../../base/bounded-map.ts'
import { openFile, readAt } from '../../io/fs/file-io.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { DigestHex, Hasher, type Digest } from '../../wire/core/digest.ts'

const CACHE_ENTRIES_MAX = 4096

/** Read buffer size for each of the files that are hashed concurrently. */
const PIECE_BYTES = 256 * 1024

const CacheFile = z.object({
  v: z.literal(1),
  entries: z.array(z.tuple([z.string(), z.string(), DigestHex])).max(CACHE_ENTRIES_MAX),
})

export class HostFileHashCache {
  readonly #path: string
  readonly #entries = new BoundedMap<string, { readonly stamp: string; readonly digest: Digest }>(
    CACHE_ENTRIES_MAX,
  )
  #isChanged = false

  constructor(path: string) {
    this.#path = path
    for (const [file, stamp, digest] of readEntries(path))
      this.#entries.set(file, { stamp, digest })
  }

  /** Returns the digest of each file, or null for an undefined path. */
  async digestsOf(files: readonly (string | undefined)[]): Promise<(Digest | null)[]> {
    const digests = await Promise.all(
      files.map(async (file) => (file === undefined ? null : this.#digestOf(file))),
    )
    if (this.#isChanged) this.#save()
    return digests
  }

  async #digestOf(file: string): Promise<Digest> {
    const path = realpathSync.native(file)
    const { size, mtimeNs, ctimeNs, ino } = statSync(path, { bigint: true })
    const stamp = `${size}-${mtimeNs}-${ctimeNs}-${ino}`
    const known = this.#entries.get(path)
    if (known?.stamp === stamp) return known.digest
    const digest = await hashFile(path)
    this.#entries.set(path, { stamp, digest })
    this.#isChanged = true
    return digest
  }

  #save(): void {
    this.#isChanged = false
    const entries = [...this.#entries].map(([path, { stamp, digest }]) => [path, stamp, digest])
    const draft = `${this.#path}-${process.pid}`
    writeFileSync(draft, JSON.stringify({ v: 1, entries }), { mode: 0o600 })
    renameSync(draft, this.#path)
  }
}

async function hashFile(path: string): Promise<Digest> {
  using file = openFile(path, 'r')
  const hasher = new Hasher()
  const piece = Buffer.allocUnsafe(PIECE_BYTES)
  for (let at = 0, count; (count = await readAt(file.fd, piece, at)) > 0; at += count)
    hasher.update(piece.subarray(0, count))
  return hasher.digest()
}

/** Reads the cache file. A missing or corrupt file counts as empty. */
function readEntries(path: string): z.infer<typeof CacheFile>['entries'] {
  const text = ifAccessible(() => readFileSync(path, 'utf8'))
  if (text === undefined) return []
  try {
    return CacheFile.parse(JSON.parse(text)).entries
  } catch {
    return []
  }
}
