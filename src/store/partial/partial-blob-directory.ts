/**
 * Manages partial downloads. Each has a sparse `<hex>.data` file and a `<hex>.map` of the chunks present.
 *
 * Only the process that has the store open uses the directory. Inactive downloads are kept, within limits, for
 * resuming.
 */
import { readdir, rm } from 'node:fs/promises'
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { MeshError } from '../../base/errors.ts'
import { cidOf, isDigest, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import type { ChunkList } from '../../wire/blobs/chunk-list.ts'
import {
  openPartialBlobFile,
  type PartialBlobFile,
  type PartialBlobDeps,
  type PartialBlobPaths,
} from './partial-blob-file.ts'
import type { PartialBlob, PartialBlobs } from './partial-blobs.ts'
import { readWrittenChunkMap } from './written-chunk-map.ts'

/** Limits on inactive partial blobs; the least recently used is evicted. */
const LEFT_MAX = 256
const LEFT_BYTES_MAX = 16 * 1024 ** 3
const LEFT_MS_MAX = 7 * 24 * 3_600_000

/** Loads leftover partial blobs, and removes those that cannot be resumed. */
export async function openPartialBlobs(
  deps: PartialBlobDeps,
  options: { readonly directory: string; readonly leftBytesMax?: number },
): Promise<PartialBlobs> {
  const { directory, leftBytesMax = LEFT_BYTES_MAX } = options
  mkdirSync(directory, { recursive: true })
  const left: [Digest, Left][] = []
  for (const digest of await tidy(deps.log, directory)) {
    const map = await readWrittenChunkMap(pathsOf(directory, digest).map)
    if (map === undefined) await removeFiles(directory, digest)
    else left.push([digest, { bytes: map.heldBytes, usedAtWallMs: map.usedAtWallMs }])
  }
  left.sort(([, a], [, b]) => a.usedAtWallMs - b.usedAtWallMs)
  const blobs = new PartialBlobDirectory(deps, { directory, leftBytesMax, left: new Map(left) })
  await blobs.trim()
  return blobs
}

/** An inactive partial blob. */
interface Left {
  readonly bytes: number
  readonly usedAtWallMs: number
}

/** An open partial blob and its reference count. */
interface Shared {
  readonly opening: Promise<PartialBlobFile>
  file: PartialBlobFile | undefined
  users: number
  closing: Promise<void> | undefined
}

class PartialBlobDirectory implements PartialBlobs {
  readonly #deps: PartialBlobDeps
  readonly #directory: string
  readonly #leftBytesMax: number
  readonly #shared = new Map<Digest, Shared>()
  /** Inactive partial blobs, least recently used first. */
  readonly #left: Map<Digest, Left>
  readonly #removing = new Map<Digest, Promise<void>>()
  #isClosing = false

  constructor(
    deps: PartialBlobDeps,
    options: {
      readonly directory: string
      readonly leftBytesMax: number
      readonly left: Map<Digest, Left>
    },
  ) {
    this.#deps = deps
    this.#directory = options.directory
    this.#leftBytesMax = options.leftBytesMax
    this.#left = options.left
  }

  async open(ref: BlobRef, list: ChunkList): Promise<PartialBlob> {
    const { digest } = ref
    if (list.digest !== digest || list.size !== ref.size)
      throw new MeshError('MESH0502', `the chunk list is not one of ${cidOf(digest)}`)
    for (;;) {
      const held = this.#shared.get(digest)
      const busy = held?.closing ?? held?.file?.finishing ?? this.#removing.get(digest)
      if (busy === undefined) break
      await busy
    }
    if (this.#isClosing) throw new MeshError('MESH0108', 'the node is stopping')
    let shared = this.#shared.get(digest)
    // A finished partial blob cannot be reused, even if it is still referenced.
    if (shared === undefined || shared.file?.isOpen === false) shared = this.#begin(list)
    shared.users++
    return shared.opening
  }

  #begin(list: ChunkList): Shared {
    const { digest } = list
    const left = this.#left.get(digest)
    this.#left.delete(digest)
    const opening = openPartialBlobFile(this.#deps, {
      list,
      paths: pathsOf(this.#directory, digest),
    })
    const shared: Shared = { opening, file: undefined, users: 0, closing: undefined }
    this.#shared.set(digest, shared)
    opening.then(
      (file) => {
        shared.file = file
        file.onRelease = () => this.#release(shared, file)
      },
      () => {
        this.#shared.delete(digest)
        if (left !== undefined) this.#left.set(digest, left)
      },
    )
    return shared
  }

  #release(shared: Shared, file: PartialBlobFile): Promise<void> {
    shared.users--
    if (shared.users > 0) return Promise.resolve()
    return (shared.closing ??= this.#close(shared, file))
  }

  async #close(shared: Shared, file: PartialBlobFile): Promise<void> {
    await file.close()
    const { digest } = file.ref
    if (this.#shared.get(digest) === shared) this.#shared.delete(digest)
    if (file.isGone || this.#shared.has(digest)) return
    const usedAtWallMs = this.#deps.clock.wallMs()
    this.#left.set(digest, { bytes: file.heldBytes, usedAtWallMs })
    await this.trim()
  }

  find(digest: Digest): PartialBlob | undefined {
    const file = this.#shared.get(digest)?.file
    return file?.isOpen === true ? file : undefined
  }

  stats(): { readonly count: number; readonly bytes: number } {
    const bytes = [
      ...this.#left.values().map((left) => left.bytes),
      ...this.#shared.values().map(({ file }) => (file?.isOpen === true ? file.heldBytes : 0)),
    ]
    return { count: bytes.length, bytes: bytes.reduce((sum, one) => sum + one, 0) }
  }

  async trim(unusedMs = Infinity): Promise<void> {
    const usedAfterWallMs = this.#deps.clock.wallMs() - Math.min(unusedMs, LEFT_MS_MAX)
    let bytes = this.#left.values().reduce((sum, left) => sum + left.bytes, 0)
    for (const [digest, left] of this.#left) {
      const isWithin = this.#left.size <= LEFT_MAX && bytes <= this.#leftBytesMax
      if (isWithin && left.usedAtWallMs > usedAfterWallMs) break
      this.#left.delete(digest)
      bytes -= left.bytes
      const removing = removeFiles(this.#directory, digest)
      this.#removing.set(digest, removing)
      await removing.finally(() => this.#removing.delete(digest))
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isClosing = true
    await Promise.allSettled([...this.#shared.values()].map(({ opening }) => opening))
    for (const shared of this.#shared.values())
      if (shared.file !== undefined) await (shared.closing ??= this.#close(shared, shared.file))
  }
}

function pathsOf(directory: string, digest: Digest): PartialBlobPaths {
  const path = join(directory, digest)
  return { directory, data: `${path}.data`, map: `${path}.map` }
}

/** Removes a partial blob's data and map files. If interrupted, the next start removes the remaining file. */
async function removeFiles(directory: string, digest: Digest): Promise<void> {
  const { data, map } = pathsOf(directory, digest)
  await rm(data, { force: true })
  await rm(map, { force: true })
}

/** Returns the digests that have both a data and a map file. Removes crash leftovers, but not unrelated files. */
async function tidy(log: PartialBlobDeps['log'], directory: string): Promise<Digest[]> {
  const names = new Set(await readdir(directory))
  const whole: Digest[] = []
  for (const name of names) {
    const [digest = '', ...endings] = name.split('.')
    const ending = endings.join('.')
    if (!isDigest(digest) || !['data', 'map', 'map.new'].includes(ending))
      log.warn({ path: join(directory, name) }, 'foreign file among the partial blobs ignored')
    else if (ending === 'data' && names.has(`${digest}.map`)) whole.push(digest)
    else if (ending !== 'map' || !names.has(`${digest}.data`))
      await rm(join(directory, name), { force: true })
  }
  return whole
}
