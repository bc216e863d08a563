/** Stores Go's objects and action entries as atomically written files in one directory. */
import { linkSync, mkdirSync, readFileSync, renameSync, statSync, writeFileSync } from 'node:fs'
import { rm, writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { MeshError } from '../../../base/errors.ts'
import { diskSpaceSync } from '../../../io/fs/disk-space.ts'
import { ifAccessible } from '../../../io/fs/if-accessible.ts'
import { Hasher, isDigest, sha256, type Digest } from '../../../wire/core/digest.ts'
import type { CacheGenerationHandle } from './generations.ts'

/** Free disk space required beyond an object's size, for its action entry and concurrent writers. */
const HEADROOM_BYTES = 16 * 1024 * 1024

export interface GoObject {
  /** Go's OutputID. */
  readonly digest: Digest
  readonly size: number
  readonly path: string
}

export interface IncomingObject {
  readonly digest: string
  /** Size in bytes, or 0 if unknown. */
  readonly size: number
  readonly pieces: AsyncIterable<Uint8Array>
}

const objectAt = (generation: string, digest: Digest): string =>
  join(generation, digest.slice(0, 2), `${digest}-object`)

export class ObjectFiles {
  readonly #run: CacheGenerationHandle
  readonly #scope: string
  #scratchCount = 0

  /** `scope` namespaces the action entries, so that results from different remote caches never mix. */
  constructor(run: CacheGenerationHandle, scope: string) {
    this.#run = run
    this.#scope = scope
  }

  find(action: string): GoObject | undefined {
    const { current, previous } = this.#run
    const own = this.#findIn(current, action)
    if (own !== undefined) return own
    const old = this.#findIn(previous, action)
    if (old === undefined) return undefined
    const link = this.#scratchFile()
    // A failed link is a cache miss: the old cache directory may just have been removed, or hard links are unsupported.
    const isLinked = ifAccessible(() => (linkSync(old.path, link), true), 'EPERM', 'ENOTSUP')
    return isLinked ? this.#enter(action, { ...old, path: link }) : undefined
  }

  hasRoomFor(sizeBytes: number): boolean {
    return diskSpaceSync(this.#run.scratch).freeBytes >= sizeBytes + HEADROOM_BYTES
  }

  /** Stores an object and its action entry. Throws MESH0502 for a digest mismatch. */
  async add(action: string, { digest: expected, pieces }: IncomingObject): Promise<GoObject> {
    const path = this.#scratchFile()
    const hasher = new Hasher()
    let size = 0
    async function* hashed(): AsyncIterable<Uint8Array> {
      for await (const piece of pieces) {
        hasher.update(piece)
        size += piece.byteLength
        yield piece
      }
    }
    try {
      await writeFile(path, hashed())
      const digest = hasher.digest()
      if (digest !== expected)
        throw new MeshError('MESH0502', `a value has the sha256 ${digest}, not ${expected}`)
      return this.#enter(action, { digest, size, path })
    } finally {
      await rm(path, { force: true })
    }
  }

  /** Moves a scratch file into place unless the object exists, and writes the action entry. */
  #enter(action: string, { digest, size, path: scratch }: GoObject): GoObject {
    const { current } = this.#run
    const path = objectAt(current, digest)
    if (sizeOf(path) !== size) this.#place(scratch, path, size)
    const entry = this.#scratchFile()
    const text = `${digest} ${size}`
    writeFileSync(entry, text)
    this.#place(entry, this.#entryAt(current, action), text.length)
    return { digest, size, path }
  }

  #place(scratch: string, path: string, sizeBytes: number): void {
    this.#run.count(sizeBytes)
    mkdirSync(dirname(path), { recursive: true })
    renameSync(scratch, path)
  }

  /** Looks up an action and checks the object's size, because unsynced files may be truncated by a power failure. */
  #findIn(generation: string, action: string): GoObject | undefined {
    const text = ifAccessible(() => readFileSync(this.#entryAt(generation, action), 'latin1')) ?? ''
    const [digest = '', sizeText] = text.split(' ')
    if (!isDigest(digest)) return undefined
    const path = objectAt(generation, digest)
    const size = sizeOf(path)
    return size !== undefined && String(size) === sizeText ? { digest, size, path } : undefined
  }

  #entryAt(generation: string, action: string): string {
    const key = sha256(`${this.#scope} ${action}`)
    return join(generation, key.slice(0, 2), `${key}-action`)
  }

  #scratchFile(): string {
    return join(this.#run.scratch, String(this.#scratchCount++))
  }
}

const sizeOf = (path: string): number | undefined => statSync(path, { throwIfNoEntry: false })?.size
