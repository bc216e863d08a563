/**
 * The files of blobs and the index of them, changed together and in the order that every crash survives.
 *
 * In: the file gets its final name, then the index is told. Out: the index forgets, then those who care are
 * told, then the file loses its name. Whatever is cut off between leaves a file that the index does not
 * know, and recovery finds those.
 */
import { rmSync, statSync } from 'node:fs'
import type { Logger } from 'pino'
import { hasCode } from '../../base/errors.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import { nextTurn } from '../../io/async/map-limited.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import type { Doubt } from '../../wire/jobs/invalidation.ts'
import type { BlobIndex } from '../blob-index.ts'
import type { BlobRecord } from '../blob-record.ts'
import { Listeners } from '../retention/listeners.ts'
import type { Checkpoints } from './checkpoints.ts'
import { copyWithMode } from './copy-file.ts'
import type { Executables } from './executables.ts'
import { readWhole } from './file-reads.ts'
import { BLOB_MODE } from './file-writer.ts'
import type { FsLayout } from './layout.ts'
import type { Trash } from './trash.ts'

/** Last use is kept this exactly, so that reading does not write. */
const USED_RESOLUTION_MS = 60_000
const DISCARDS_PER_TURN = 64

/** Blobs that are not here any more, and why. */
export interface Gone {
  readonly digests: readonly Digest[]
  /** `moved`: another node has the blobs now. */
  readonly reason: 'evicted' | 'moved' | 'deleted' | 'damaged'
  /** When damaged bytes may have been used: from the last time that the bytes were right to the last use. */
  readonly doubt?: Doubt
}

export interface BlobFilesDeps {
  readonly log: Logger
  readonly layout: FsLayout
  readonly index: BlobIndex
  readonly checkpoints: Checkpoints
  readonly executables: Executables
  readonly trash: Trash
  readonly useTimeMs: () => number
}

export class BlobFiles {
  readonly gone = new Listeners<Gone>()
  readonly #deps: BlobFilesDeps

  constructor(deps: BlobFilesDeps) {
    this.#deps = deps
  }

  /** Without noting a use. */
  find(digest: Digest): BlobRecord | undefined {
    return this.#deps.index.find(digest)
  }

  /**
   * Records that the blob is used now, and with `isHashed` that it was just hashed. `record` is the current record of
   * the blob.
   */
  use(digest: Digest, record: BlobRecord, { isHashed = false } = {}): void {
    const nowMs = this.#deps.useTimeMs()
    if (isHashed) this.#deps.index.set(digest, { ...record, usedAtMs: nowMs, checkedAtMs: nowMs })
    else if (nowMs - record.usedAtMs >= USED_RESOLUTION_MS)
      this.#deps.index.set(digest, { ...record, usedAtMs: nowMs })
  }

  /** The bytes as they are on the disk, without noting a use; undefined when it is not here, or is bigger. */
  async readQuietly(digest: Digest, bytesMax: number): Promise<Uint8Array | undefined> {
    const { layout, index } = this.#deps
    const record = index.find(digest)
    if (record === undefined || record.sizeBytes > bytesMax) return undefined
    try {
      return await collectBytes(readWhole(layout.blob(digest)), bytesMax)
    } catch (error) {
      if (hasCode(error, 'ENOENT')) return undefined
      throw error
    }
  }

  /**
   * The last step of every way in: the finished file at `temporary` becomes the blob, in the turn of the
   * call, so that no other writer or remover of it comes between. Resolves when a killed process does not
   * lose it; false when the blob was here before.
   */
  async commit(temporary: string, ref: BlobRef): Promise<boolean> {
    const { layout, index, executables } = this.#deps
    const isNew = index.find(ref.digest) === undefined
    // Also over what is here: that may have been damaged since, and these bytes were hashed just now.
    layout.moveIn(temporary, layout.blob(ref.digest))
    if (!isNew) executables.drop(ref)
    this.know(ref)
    await index.written(ref.digest)
    return isNew
  }

  /** Gives the blob an inode of its own when its file has about as many names as a file may have. */
  async breakLinks(ref: BlobRef): Promise<void> {
    const { layout } = this.#deps
    const temporary = layout.newTemporary()
    const blob = layout.blob(ref.digest)
    const inode = statSync(blob).ino
    try {
      await copyWithMode(blob, temporary, { sizeBytes: ref.size, mode: BLOB_MODE })
      if (statSync(blob, { throwIfNoEntry: false })?.ino !== inode) return
      layout.moveIn(temporary, blob)
      this.know(ref)
    } finally {
      rmSync(temporary, { force: true })
    }
  }

  /** Adds a blob to the index whose file has its final name and was hashed just now. */
  know({ digest, size }: BlobRef): void {
    const { index, checkpoints, useTimeMs } = this.#deps
    const nowMs = useTimeMs()
    index.set(digest, { sizeBytes: size, usedAtMs: nowMs, isSynced: false, checkedAtMs: nowMs })
    checkpoints.add(digest)
  }

  /**
   * Removes those that are here: for others at once, in the turn of the call. When a listener fails,
   * nothing is evicted and the error is passed on; other removals go on.
   */
  async remove(
    digests: readonly Digest[],
    reason: Gone['reason'],
    doubt?: Gone['doubt'],
  ): Promise<void> {
    const { index, log } = this.#deps
    const removed = new Map<Digest, BlobRecord>()
    for (const digest of digests) {
      const record = index.find(digest)
      if (record === undefined) continue
      removed.set(digest, record)
      index.set(digest, undefined)
    }
    if (removed.size === 0) return
    try {
      await index.flush()
      await this.gone.tell({
        digests: [...removed.keys()],
        reason,
        ...(doubt === undefined ? {} : { doubt }),
      })
    } catch (error) {
      if (reason !== 'evicted' && reason !== 'moved') {
        log.error({ err: error, reason }, 'removal of blobs was not told')
        return this.#discardAll(removed)
      }
      for (const [digest, record] of removed)
        if (index.find(digest) === undefined) index.set(digest, record)
      throw error
    }
    await this.#discardAll(removed)
  }

  async #discardAll(removed: ReadonlyMap<Digest, BlobRecord>): Promise<void> {
    const { layout, index, trash, executables } = this.#deps
    let seen = 0
    for (const [digest, { sizeBytes }] of removed) {
      if (++seen % DISCARDS_PER_TURN === 0) await nextTurn()
      // One that was put again meanwhile has a new file under the old name.
      if (index.find(digest) !== undefined) continue
      executables.drop({ digest, size: sizeBytes })
      trash.take(layout.blob(digest))
    }
  }

  /**
   * Drops a blob whose file is missing or does not match its digest. `isReadable`: the file exists, so that its wrong
   * bytes may have been used.
   */
  async dropDamaged(digest: Digest, what: string, { isReadable = false } = {}): Promise<void> {
    const record = this.#deps.index.find(digest)
    if (record === undefined) return
    this.#deps.log.warn({ digest, reason: what }, 'blob was damaged and is dropped')
    await this.remove([digest], 'damaged', isReadable ? doubtOf(record) : undefined)
  }
}

/** The clock of use times is about the wall clock, and the last use is known to the minute. */
const doubtOf = ({ checkedAtMs, usedAtMs }: BlobRecord): Doubt => ({
  sinceWallMs: checkedAtMs,
  untilWallMs: usedAtMs + USED_RESOLUTION_MS,
})
