/** Supplies the archives of the binary cache. Each is compressed or downloaded once, and then kept as a blob (ADR 69). */
import { PassThrough } from 'node:stream'
import type { Logger } from 'pino'
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Clock } from '../../base/clock.ts'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import type { HashedStream } from '../../files/threads/archive-jobs.ts'
import type { FileWorkers } from '../../files/threads/file-workers.ts'
import { writeAndFlush } from '../../io/async/drained.ts'
import type { NixObject } from '../../nix/archives/closure.ts'
import type { ChunkConsumer } from '../../nix/archives/nar.ts'
import { nixHash, type NarInfo } from '../../nix/caches/narinfo.ts'
import { hashPartOfPath } from '../../nix/encoding/store-path.ts'
import type { ChunkIndex } from '../../store/chunks/chunk-index.ts'
import { decompressArchive } from '../../nix/archives/decompress-archive.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { isBlobEntry } from '../../store/incomplete-entries.ts'
import { pipeBlobReader } from '../../store/read-blob.ts'
import { openVerified } from '../../store/verified-blob.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import { blobOf } from '../../wire/core/tree.ts'
import { ArchiveSpool, HELD_BYTES, type SpoolSource } from './archive-spool.ts'
import { StreamHasher } from './archive-threads.ts'
import { compressArchive, COMPRESSOR } from './compressed-archive.ts'
import { ownArchiveNameOf, type KeptArchive, type KeptArchives } from './kept-archives.ts'
import type { Archive } from './responses.ts'
import type { NixObjects } from './nix-objects.ts'
import { archiveBytesMaxOf, receiveArchive, relayArchive } from './upstream-archive.ts'
import { WeightedSemaphore } from '../../store/weighted-semaphore.ts'

const COMPRESSED_BYTES_MIN = 4096
/** A compressed archive that is larger than this share of its NAR is not worth its disk space. */
const COMPRESSED_SHARE_MAX = 0.97
/** Maximum number of archives of each kind on their way into the store. Others are sent without being kept. */
const SPOOLS_MAX = 32
/** How long a narinfo request waits for the hash. The compression goes on for later requests. */
const HASH_WAIT_MS = 2_000
/** After an archive did not fit into the store, none of its size is kept for this long. */
const FULL_MS = 60_000
/** How long a client waits for an archive that may not fit. Nix gives up after 300 s without a byte. */
const TENTATIVE_WAIT_MS = 60_000
const WRONG_URLS_MAX = 10_000
/** Each takes several MiB. While further readers wait, one that takes no byte for `STALLED_MS` is cut off. */
const DECOMPRESSORS_MAX = 32
const STALLED_MS = 30_000

interface Deps {
  readonly clock: Clock
  readonly log: Logger
  readonly store: FsBlobStore
  readonly workers: FileWorkers
  readonly objects: Pick<NixObjects, 'obtain' | 'pourArchive' | 'atUpstream' | 'distrust'>
  readonly kept: KeptArchives
  readonly chunks: Pick<ChunkIndex, 'skip'>
  /** The store's directory of temporary files, which is emptied at each start. */
  readonly temporary: string
  /** Aborts when the node stops. */
  readonly signal: AbortSignal
}

type Spools = Map<string, ArchiveSpool>

export class Archives {
  readonly #deps: Deps
  readonly #compressing: Spools = new Map()
  readonly #downloading: Spools = new Map()
  readonly #wrongUrls = new BoundedMap<string, true>(WRONG_URLS_MAX)
  readonly #decompressors = new WeightedSemaphore({ bytesMax: DECOMPRESSORS_MAX })
  #waitingCount = 0
  #spoolCount = 0
  #full = { untilMs: Number.NEGATIVE_INFINITY, narBytes: 0 }

  constructor(deps: Deps) {
    this.#deps = deps
  }

  /** Returns undefined if the object is small, is not at this node, does not shrink, or is not compressed yet. */
  async compressedFile(object: NixObject): Promise<BlobRef | undefined> {
    const { clock, store, kept } = this.#deps
    const content = blobOf(object.entry)
    if (kept.own(object) === undefined && content !== undefined && store.isListed(content.digest)) {
      // The download of the uncompressed archive reports an error.
      const done = (async () => this.#compress(object)?.done)().catch(() => undefined)
      await withTimeoutFallback(clock, done, { limitMs: HASH_WAIT_MS, late: undefined })
    }
    const own = kept.own(object)
    return own === 'incompressible' ? undefined : own
  }

  /** The uncompressed archive of an object of the mesh. */
  plain(object: NixObject, signal: AbortSignal): Archive {
    const { objects, kept } = this.#deps
    const pour: Archive['pour'] = async (take) => {
      // zstd is decompressed several times faster than the files are verified.
      const isCompressed =
        typeof kept.own(object) === 'object' || this.#compressing.has(ownArchiveNameOf(object))
      if (isCompressed)
        return this.#decompress(this.compressed(object, signal), 'zstd', { take, signal })
      await objects.obtain(object, signal)
      await objects.pourArchive(object, take, signal)
    }
    return { sizeBytes: object.nar.sizeBytes, tag: nixHash(object.nar), pour: skipping(pour) }
  }

  /** The archive that every node compresses to the same bytes. */
  compressed(object: NixObject, signal: AbortSignal): Archive {
    const { objects, kept } = this.#deps
    const tag = `${nixHash(object.nar)}-${COMPRESSOR}`
    const own = kept.own(object)
    if (typeof own === 'object')
      return { ...this.#stored(own, async () => this.#compress(object)?.done), tag }
    const pour: Archive['pour'] = async (take) => {
      await objects.obtain(object, signal)
      const now = kept.own(object)
      if (typeof now === 'object') return this.compressed(object, signal).pour(take)
      let sentBytes = 0
      try {
        const spool = now === undefined ? this.#compress(object) : undefined
        if (spool !== undefined)
          return await spool.follow((piece) => ((sentBytes += piece.byteLength), take(piece)))
      } catch (error) {
        if (!hasCode(error, 'MESH0503')) throw error
      }
      await skipping((rest) => this.#pourCompressed(object, rest, signal))(take, sentBytes)
    }
    return { sizeBytes: undefined, tag, pour: skipping(pour) }
  }

  /** An upstream's archive as it came. `info` may be that of a kept archive. */
  received(info: NarInfo, signal: AbortSignal): Archive {
    const kept = this.#keptAs(info)
    if (kept !== undefined)
      return this.#stored(kept, async () => this.#download(await this.#atUpstream(info))?.done)
    const pour: Archive['pour'] = async (take) => {
      const live = info.isKept === true ? await this.#atUpstream(info) : info
      // A response that is cut off fails a build, whereas an error before the first byte allows a substitute or a miss.
      if (this.#wrongUrls.has(live.url)) {
        await this.untilReceived(live)
        if (this.#keptAs(live) === undefined)
          await this.#distrusting(
            live,
            relayArchive(this.#deps, live, async () => undefined, signal),
          )
      }
      if (this.#keptAs(live) !== undefined) return this.received(live, signal).pour(take)
      let hasSent = false
      try {
        const spool = this.#download(live)
        if (spool?.isTentative === false)
          return await spool.follow((piece) => ((hasSent = true), take(piece)))
        // Its first bytes could not be taken back if the rest did not fit.
        if (spool !== undefined)
          await withTimeoutFallback(this.#deps.clock, spool.done, {
            limitMs: TENTATIVE_WAIT_MS,
            late: undefined,
          })
      } catch (error) {
        if (hasSent || !hasCode(error, 'MESH0503')) throw error
      }
      if (this.#keptAs(live) !== undefined) return this.received(live, signal).pour(take)
      await this.#distrusting(live, relayArchive(this.#deps, live, take, signal))
    }
    // A client must not join the bytes of two downloads, since the first may have been wrong.
    return { sizeBytes: undefined, tag: undefined, pour }
  }

  /** The uncompressed archive of an upstream's object. */
  receivedPlain(info: NarInfo, signal: AbortSignal): Archive {
    const received = this.received(info, signal)
    if (info.compression === 'none') return received
    const { sizeBytes } = info.nar
    const pour: Archive['pour'] = async (take) => {
      // The first part of a wrong archive may decompress to a whole NAR, so its end is held back too.
      const held: Uint8Array[] = []
      let at = 0
      const hold: ChunkConsumer = async (piece) => {
        const free = piece.subarray(0, Math.max(0, sizeBytes - HELD_BYTES - at))
        if (at < sizeBytes && free.byteLength < piece.byteLength)
          held.push(piece.slice(free.byteLength, sizeBytes - at))
        at += piece.byteLength
        if (free.byteLength > 0) await take(free)
      }
      await this.#decompress(received, info.compression, { take: hold, signal })
      await take(Buffer.concat(held))
    }
    return { sizeBytes, tag: received.tag && nixHash(info.nar), pour: skipping(pour) }
  }

  /** Downloads an upstream's archive, unless it is kept or cannot be. Throws MESH0502 and MESH0504. */
  async untilReceived(info: NarInfo): Promise<void> {
    try {
      if (this.#keptAs(info) === undefined)
        await this.#download(info.isKept === true ? await this.#atUpstream(info) : info)?.done
    } catch (error) {
      if (!hasCode(error, 'MESH0503')) throw error
    }
  }

  async #decompress(
    archive: Archive,
    compression: string,
    { take, signal }: { readonly take: ChunkConsumer; readonly signal: AbortSignal },
  ): Promise<void> {
    this.#waitingCount += 1
    await this.#decompressors.acquire(1, signal).finally(() => (this.#waitingCount -= 1))
    const takeInTime: ChunkConsumer = async (piece) => {
      const taking = take(piece).then(() => true)
      while (
        !(await withTimeoutFallback(this.#deps.clock, taking, { limitMs: STALLED_MS, late: false }))
      )
        if (this.#waitingCount > 0)
          throw new MeshError('MESH0505', 'the reader of an archive has stalled')
    }
    await decompress(archive, compression, takeInTime).finally(() => this.#decompressors.release(1))
  }

  #keptAs(info: NarInfo): KeptArchive | undefined {
    const kept = this.#deps.kept.receivedOf(info)
    return kept?.compression === info.compression ? kept : undefined
  }

  /** Asks the upstream again for an archive that was kept. Throws MESH0501 if it has another by now. */
  async #atUpstream(info: NarInfo): Promise<NarInfo> {
    const live = await this.#deps.objects.atUpstream(info)
    if (live?.compression === info.compression) return live
    throw new MeshError('MESH0501', `no upstream has this archive of ${info.path} any more`)
  }

  /** `replace` runs if the blob turns out to be evicted or damaged. */
  #stored(file: KeptArchive, replace: () => Promise<unknown>): Archive {
    const { checksums } = file
    const store: Pick<FsBlobStore, 'open'> = {
      open: (digest, options) => this.#deps.store.open(digest, { ...options, checksums }),
    }
    return {
      sizeBytes: file.size,
      tag: nixHash({ sha256: file.digest }),
      file: file.digest,
      async pour(take, offsetBytes = 0) {
        const reader = await openVerified({ store, fetch: replace }, file, { offsetBytes })
        if (reader === undefined) throw new MeshError('MESH0501', `${file.digest} is gone`)
        await pipeBlobReader(reader, take)
      },
    }
  }

  #pourCompressed(object: NixObject, take: ChunkConsumer, signal: AbortSignal): Promise<void> {
    return compressArchive(
      object.nar.sizeBytes,
      (add) => this.#deps.objects.pourArchive(object, add, signal),
      (frame) => (signal.throwIfAborted(), take(frame)),
    )
  }

  #compress(object: NixObject): ArchiveSpool | undefined {
    const { store, workers, kept, signal } = this.#deps
    const narBytes = object.nar.sizeBytes
    if (narBytes < COMPRESSED_BYTES_MIN) return undefined
    return this.#share(this.#compressing, ownArchiveNameOf(object), narBytes, {
      expectedBytes: 0,
      allowedBytes: 0,
      fill: async (write) => {
        // The archive must not evict the files that it is made of.
        using retainer = store.retainers.use()
        retainer.add([object.entry].filter(isBlobEntry))
        const options = { expectedBytes: narBytes, wantsChecksums: true }
        await using hasher = new StreamHasher(workers, options)
        const take: ChunkConsumer = (frame) => write(frame).then(() => hasher.add(frame))
        await this.#pourCompressed(object, take, signal)
        return await hasher.finish()
      },
      async finish(file, keep) {
        if (file.size > narBytes * COMPRESSED_SHARE_MAX) return kept.addIncompressible(object)
        await keep()
        kept.addOwn(object, file)
      },
    })
  }

  #download(info: NarInfo): ArchiveSpool | undefined {
    const { kept, signal } = this.#deps
    const name = `${info.path} ${info.nar.sha256} ${info.compression}`
    // Without `FileSize`, the archive may be much smaller than its NAR.
    const sizeBytes =
      info.file?.sizeBytes ?? (info.compression === 'none' ? info.nar.sizeBytes : undefined)
    const mostBytes = archiveBytesMaxOf(info)
    const expectedBytes = Math.min(sizeBytes ?? 0, mostBytes)
    return this.#share(this.#downloading, name, info.nar.sizeBytes, {
      expectedBytes,
      allowedBytes:
        expectedBytes || (mostBytes <= this.#deps.store.optionalShare.leftBytes ? mostBytes : 0),
      fill: (write): Promise<HashedStream> =>
        this.#distrusting(info, receiveArchive(this.#deps, info, write, signal)),
      async finish(file, keep) {
        await keep()
        kept.addReceived(info, file)
      },
    })
  }

  /** Makes the path a miss for a while if its archive is wrong, so that clients build it. */
  async #distrusting<T>({ path, url }: NarInfo, receiving: Promise<T>): Promise<T> {
    try {
      return await receiving
    } catch (error) {
      if (hasCode(error, 'MESH0502')) {
        this.#deps.log.warn({ err: error, path }, 'a binary cache sent a wrong archive')
        this.#wrongUrls.setNewest(url, true)
        this.#deps.objects.distrust(hashPartOfPath(path))
      }
      throw error
    }
  }

  /** Returns the running spool of this name, or starts one. Undefined if the archive cannot be kept now. */
  #share(
    spools: Spools,
    name: string,
    narBytes: number,
    source: SpoolSource,
  ): ArchiveSpool | undefined {
    const { clock, store, chunks, temporary } = this.#deps
    const running = spools.get(name)
    if (running?.isEnded === false) return running
    const isFull = clock.nowMs() < this.#full.untilMs && narBytes >= this.#full.narBytes
    if (isFull || spools.size >= SPOOLS_MAX || source.allowedBytes > store.optionalShare.leftBytes)
      return undefined
    const spool = new ArchiveSpool(
      { store, chunks },
      `${temporary}/archive-${++this.#spoolCount}`,
      source,
    )
    spools.set(name, spool)
    void spool.done
      .catch((error: unknown) => {
        // Beside others, the failure says little about this size.
        const isAlone = this.#compressing.size + this.#downloading.size === 1
        if (isAlone && store.optionalShare.takenBytes === 0 && hasCode(error, 'MESH0503'))
          this.#full = { untilMs: clock.nowMs() + FULL_MS, narBytes }
      })
      .finally(() => spools.get(name) === spool && spools.delete(name))
    return spool
  }
}

/** Adds offsets to a source that always begins with its first byte. */
const skipping =
  (pour: (take: ChunkConsumer) => Promise<void>): Archive['pour'] =>
  (take, offsetBytes = 0) => {
    let skipBytes = offsetBytes
    return pour(async (piece) => {
      const rest = piece.subarray(skipBytes)
      skipBytes -= piece.byteLength - rest.byteLength
      if (rest.byteLength > 0) await take(rest)
    })
  }

async function decompress(
  archive: Archive,
  compression: string,
  take: ChunkConsumer,
): Promise<void> {
  const body = new PassThrough()
  // The stream keeps a piece after its write has ended, so it needs a copy.
  const pouring = archive.pour((piece) => writeAndFlush(body, Buffer.from(piece)))
  body.on('error', () => undefined)
  void pouring.then(
    () => body.end(),
    (error: unknown) => body.destroy(error instanceof Error ? error : undefined),
  )
  try {
    for await (const piece of decompressArchive(body, compression)) await take(piece)
    await pouring
  } catch (error) {
    if (error instanceof MeshError) throw error
    throw new MeshError('MESH0502', `an archive cannot be decompressed: ${messageOf(error)}`, {
      cause: error,
    })
  } finally {
    body.destroy()
  }
}
