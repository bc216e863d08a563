/**
 * Reads and compresses sets of blobs for other nodes, once for all that ask within a minute (ADR 4).
 *
 * A request is cut into groups after blobs that their digests select. So two nodes that lack nearly the same files of a
 * tree ask for mostly the same groups.
 */
import type { Timer } from '../../base/clock.ts'
import { inlineFileWorkers, runJob } from '../../files/threads/file-workers.ts'
import type { FileToPack, Pack, PackFormat } from '../../files/threads/pack-job.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import type { PackedBlobs, PackOptions } from '../blob-store.ts'
import { WeightedSemaphore } from '../weighted-semaphore.ts'
import { BLOB_MTIME_SECONDS, FILE_COST_BYTES, MAIN_THREAD_BYTES_MAX } from './file-writer.ts'
import type { BlobStoreComponents } from './store-components.ts'

const GROUP_BYTES = 512 * 1024
const GROUP_BYTES_MAX = 2 * GROUP_BYTES
/** What a blob adds to its group besides its size, so that tiny blobs form groups too. */
const BLOB_WEIGHT_BYTES = 2048
/** Workers download the same parts at about the same time, so a larger cache would get few more hits. */
const KEPT_BYTES_MAX = 24 * 1024 * 1024
const KEPT_MS = 60_000
/** Smaller requests, such as those of compiles, are cheap and seldom repeated. */
const KEPT_REQUEST_BYTES_MIN = 256 * 1024
/** A blob that was hashed within this time is not hashed again, since its receiver does that. */
const VERIFIED_MS = 10 * 60_000
const JOBS_AT_ONCE = 4
/** A request of this cost is part of a large download, which is worth a thread from the start. */
const THREAD_COST_BYTES_MIN = 8 * 1024 * 1024

type Deps = Pick<BlobStoreComponents, 'clock' | 'layout' | 'files' | 'verifier' | 'workers'>

interface Kept {
  readonly pack: Promise<Pack>
  /** Zero until the pack is ready. */
  sizeBytes: number
  readonly madeAtMs: number
}

export class BlobPacker implements Disposable {
  readonly #deps: Deps
  readonly #jobs = new WeightedSemaphore({ bytesMax: JOBS_AT_ONCE })
  readonly #lifetime = new AbortController()
  /** Oldest first. A use does not renew a pack, or one with damaged bytes would stay while its readers retry. */
  readonly #kept = new Map<string, Kept>()
  #keptBytes = 0
  #timer: Timer | undefined

  constructor(deps: Deps) {
    this.#deps = deps
    deps.files.gone.add(({ reason }) => (reason === 'damaged' ? this.forget() : undefined))
  }

  /** Implements `BlobStore.pack`. */
  pack(digests: readonly Digest[], { format, fits }: PackOptions): PackedBlobs {
    const { layout, files, verifier } = this.#deps
    const found: FileToPack[] = []
    const lacking: Digest[] = []
    for (const digest of digests) {
      const record = files.find(digest)
      if (record === undefined) lacking.push(digest)
      if (record === undefined || !fits({ digest, size: record.sizeBytes })) continue
      const isVerified =
        verifier.isBelieved(record) && verifier.wasHashedWithin(record, VERIFIED_MS)
      found.push({ digest, size: record.sizeBytes, path: layout.blob(digest), isVerified })
      files.use(digest, record)
    }
    return { lacking, packs: this.#packs(found, format) }
  }

  /** Drops all packs, because one may have wrong bytes. */
  forget(): void {
    this.#kept.clear()
    this.#keptBytes = 0
  }

  async *#packs(files: readonly FileToPack[], format: PackFormat): AsyncGenerator<Pack> {
    const requestBytes = costOf(files)
    const isSmall = requestBytes <= MAIN_THREAD_BYTES_MAX
    const isKept = format !== 'batch' && requestBytes >= KEPT_REQUEST_BYTES_MIN
    let previous: Promise<Pack> | undefined
    for (const group of isSmall && files.length > 0 ? [files] : groupsOf(files)) {
      const make = (): Promise<Pack> => this.#make(group, format, requestBytes)
      const pack = isKept ? this.#once(keyOf(group, format), make) : make()
      // Avoid an unhandled rejection if the reader leaves. The next group is packed while this one is sent.
      pack.catch(() => undefined)
      if (previous !== undefined) yield await previous
      previous = pack
    }
    if (previous !== undefined) yield await previous
  }

  async #make(
    files: readonly FileToPack[],
    format: PackFormat,
    requestBytes: number,
  ): Promise<Pack> {
    const { workers, verifier } = this.#deps
    const input = { files, format, timeSeconds: BLOB_MTIME_SECONDS }
    let pack: Pack
    if (requestBytes <= MAIN_THREAD_BYTES_MAX)
      pack = await runJob(inlineFileWorkers(), 'pack', input)
    else {
      await this.#jobs.acquire(1, this.#lifetime.signal)
      try {
        const isLarge = requestBytes >= THREAD_COST_BYTES_MIN
        pack = await runJob(workers, 'pack', input, isLarge ? Infinity : costOf(files))
      } finally {
        this.#jobs.release(1)
      }
    }
    const doubtful = new Set(pack.doubtful)
    await verifier.checkAll(
      files.filter(({ digest }) => doubtful.has(digest)),
      () => false,
    )
    return pack
  }

  #once(key: string, make: () => Promise<Pack>): Promise<Pack> {
    const known = this.#kept.get(key)
    if (known !== undefined) return known.pack
    const pack = make()
    const kept: Kept = { pack, sizeBytes: 0, madeAtMs: this.#deps.clock.nowMs() }
    this.#kept.set(key, kept)
    const settle = (made: Pack | undefined): void => {
      if (this.#kept.get(key) !== kept) return
      if (made === undefined || made.doubtful.length > 0) return void this.#kept.delete(key)
      // The weight bounds the number of packs, however well they compress.
      kept.sizeBytes = made.bytes.byteLength + BLOB_WEIGHT_BYTES
      this.#keptBytes += kept.sizeBytes
      this.#trim()
    }
    pack.then(settle, () => settle(undefined))
    return pack
  }

  #trim(): void {
    const { clock } = this.#deps
    for (const [key, { sizeBytes, madeAtMs }] of this.#kept) {
      if (this.#keptBytes <= KEPT_BYTES_MAX && clock.nowMs() - madeAtMs < KEPT_MS) break
      this.#kept.delete(key)
      this.#keptBytes -= sizeBytes
    }
    if (this.#kept.size === 0) return
    this.#timer ??= clock.setTimer(KEPT_MS / 2, () => {
      this.#timer = undefined
      this.#trim()
    })
  }

  [Symbol.dispose](): void {
    this.#lifetime.abort(new Error('the store is closed'))
    this.#timer?.cancel()
    this.forget()
  }
}

const costOf = (files: readonly FileToPack[]): number =>
  files.reduce((sum, { size }) => sum + size + FILE_COST_BYTES, 0)

const keyOf = (files: readonly FileToPack[], format: PackFormat): string =>
  sha256(format + files.map(({ digest }) => digest).join(''))

function groupsOf(files: readonly FileToPack[]): FileToPack[][] {
  const groups: FileToPack[][] = []
  let group: FileToPack[] = []
  let groupBytes = 0
  for (const file of files) {
    const weight = file.size + BLOB_WEIGHT_BYTES
    group.push(file)
    groupBytes += weight
    const draw = Number.parseInt(file.digest.slice(0, 8), 16) % GROUP_BYTES
    if (draw >= weight && groupBytes < GROUP_BYTES_MAX) continue
    groups.push(group)
    group = []
    groupBytes = 0
  }
  return group.length > 0 ? [...groups, group] : groups
}
