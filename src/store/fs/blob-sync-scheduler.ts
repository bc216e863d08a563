/**
 * Makes new blobs durable: every minute, syncs their files, directories and index records, and marks them as synced.
 * Unmarked blobs are rehashed after a crash.
 */
import { join } from 'node:path'
import { setImmediate as nextTurn } from 'node:timers/promises'
import type { BackgroundTask, BackgroundTasks } from '../../base/background-tasks.ts'
import type { Clock } from '../../base/clock.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { BlobIndex } from '../blob-index.ts'
import { syncFile } from './file-reads.ts'
import { writeCheckpoint, type FsLayout } from './layout.ts'
import { syncFileSystem } from './sync-file-system.ts'

const CHECKPOINT_MS = 60_000
/** Maximum number of unsynced blobs; at the limit, writers wait for a checkpoint. */
const UNSYNCED_MAX = 200_000
/** From this many blobs, one sync of the file system is cheaper. It waits for other programs' data too, so only the timer uses it. */
const BULK_BLOBS_MIN = 256
const SYNCS_AT_ONCE = 2
const MARKS_PER_TURN = 500

export class BlobSyncScheduler {
  readonly #clock: Clock
  readonly #layout: FsLayout
  readonly #index: BlobIndex
  #atWallMs: number
  #unsynced = new Set<Digest>()
  #running: Promise<void> | undefined
  #task: BackgroundTask | undefined

  constructor(
    deps: {
      readonly clock: Clock
      readonly layout: FsLayout
      readonly index: BlobIndex
    },
    options: { readonly atWallMs: number },
  ) {
    this.#clock = deps.clock
    this.#layout = deps.layout
    this.#index = deps.index
    this.#atWallMs = options.atWallMs
  }

  start(tasks: BackgroundTasks): void {
    this.#task = tasks.start(
      'store-checkpoint',
      () => this.#run({ isBulk: this.#unsynced.size >= BULK_BLOBS_MIN }),
      { afterMs: CHECKPOINT_MS, everyMs: CHECKPOINT_MS },
    )
  }

  /** Queues a completely written blob for the next checkpoint. */
  add(digest: Digest): void {
    this.#unsynced.add(digest)
  }

  /** Applies backpressure: runs a checkpoint if too many blobs are unsynced. */
  async settle(): Promise<void> {
    if (this.#unsynced.size >= UNSYNCED_MAX) await this.#run()
  }

  /** Resolves when all blobs that were added so far are durable. */
  async flush(): Promise<void> {
    await this.#running
    await this.#run()
  }

  #run({ isBulk } = { isBulk: false }): Promise<void> {
    this.#running ??= this.#syncAll(isBulk).finally(() => {
      this.#running = undefined
    })
    return this.#running
  }

  /** Syncs the blobs committed so far. Blobs committed during the call belong to the next checkpoint. */
  async #syncAll(isBulk: boolean): Promise<void> {
    if (this.#unsynced.size === 0) return
    const digests = [...this.#unsynced]
    const atWallMs = Math.max(this.#clock.wallMs(), this.#atWallMs)
    this.#unsynced = new Set()
    try {
      const isSynced = isBulk && (await syncFileSystem(this.#layout.blobs))
      if (!isSynced) await this.#syncEach(digests)
      await this.#markSynced(digests)
      await writeCheckpoint(this.#layout.directory, { atWallMs, clean: false })
      this.#atWallMs = atWallMs
    } catch (error) {
      for (const digest of digests) this.#unsynced.add(digest)
      throw error
    }
  }

  async #syncEach(digests: readonly Digest[]): Promise<void> {
    await mapLimited(digests, SYNCS_AT_ONCE, (digest) => syncFile(this.#layout.blob(digest)))
    const prefixes = new Set(digests.map((digest) => digest.slice(0, 2)))
    for (const prefix of prefixes) await syncFile(join(this.#layout.blobs, prefix))
    await syncFile(this.#layout.blobs)
  }

  async #markSynced(digests: readonly Digest[]): Promise<void> {
    for (const [at, digest] of digests.entries()) {
      if (at % MARKS_PER_TURN === MARKS_PER_TURN - 1) {
        await this.#index.settle()
        await nextTurn()
      }
      const record = this.#index.find(digest)
      // Skip a blob that was rewritten meanwhile: its new file is not synced.
      if (record !== undefined && !this.#unsynced.has(digest))
        this.#index.set(digest, { ...record, isSynced: true })
    }
    await this.#index.sync()
  }

  /** Runs the final checkpoint and returns its time. No blobs may be added afterwards. */
  async close(): Promise<number> {
    this.#task?.stop()
    do await this.#run()
    while (this.#unsynced.size > 0)
    return this.#atWallMs
  }
}
