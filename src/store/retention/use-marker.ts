/**
 * Marks files and whole trees as used without reading the files, for cache hits whose outputs nobody downloads. Also writes
 * the uses of complete trees from time to time, and at the end.
 */
import type { BackgroundTask, BackgroundTasks } from '../../base/background-tasks.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { BlobFiles } from '../fs/blob-files.ts'
import type { CompleteTrees } from '../trees/complete-trees.ts'
import type { LastAccessClock } from './last-access-clock.ts'
import { GcTreeMarker } from './marks.ts'
import type { RetainedRef } from './retained-entry.ts'

/** Beyond this many waiting entries, the oldest are not marked. */
const WAITING_USES_MAX = 100_000
const WALKED_TREES_MAX = 10_000
/** Hits come in bursts, and their trees share directories. */
const GATHER_MS = 1_000
/** A crash loses the uses of complete trees within this time. */
const TREE_USES_MS = 5 * 60_000

interface UseMarkerDeps {
  readonly files: BlobFiles
  readonly tasks: BackgroundTasks
  readonly accessClock: LastAccessClock
  readonly completeTrees: CompleteTrees
}

export class UseMarker implements AsyncDisposable {
  readonly #deps: UseMarkerDeps
  readonly #waiting = new BoundedMap<Digest, RetainedRef>(WAITING_USES_MAX)
  /** When each tree was last walked. The last use of its listing does not tell, since a client may read only that. */
  readonly #walkedAtMs = new BoundedMap<Digest, number>(WALKED_TREES_MAX)
  readonly #task: BackgroundTask
  readonly #treeUses: BackgroundTask
  #isScheduled = false

  constructor(deps: UseMarkerDeps) {
    this.#deps = deps
    this.#task = deps.tasks.start('blob-use', (signal) => this.#run(signal), { afterMs: Infinity })
    const writeTreeUses = async (): Promise<number> => {
      await deps.completeTrees.writeUses()
      return TREE_USES_MS
    }
    this.#treeUses = deps.tasks.start('tree-use', writeTreeUses, { afterMs: TREE_USES_MS })
  }

  add(entries: readonly RetainedRef[]): void {
    for (const entry of entries) this.#waiting.set(entry.digest, entry)
    if (!this.#isScheduled) this.#task.wake()
  }

  async #run(signal: AbortSignal): Promise<number | undefined> {
    this.#isScheduled = this.#waiting.size > 0
    await this.flush(signal)
    return this.#isScheduled ? GATHER_MS : undefined
  }

  /** Marks the waiting entries now. */
  async flush(signal?: AbortSignal): Promise<void> {
    const { files, accessClock, completeTrees } = this.#deps
    const marker = new GcTreeMarker({
      read: (digest, bytesMax) => files.readQuietly(digest, bytesMax),
      admit(digest) {
        if (completeTrees.use(digest) !== undefined) return false
        const record = signal?.aborted === true ? undefined : files.find(digest)
        if (record !== undefined) files.use(digest, record)
        return record !== undefined
      },
    })
    const entries = [...this.#waiting.values()]
    this.#waiting.clear()
    for (const entry of entries) {
      if (!accessClock.isOutdated(this.#walkedAtMs.get(entry.digest) ?? -Infinity)) continue
      if (entry.kind === 'dir') this.#walkedAtMs.setNewest(entry.digest, accessClock.nowMs())
      await marker.mark(entry)
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#task[Symbol.asyncDispose]()
    await this.#treeUses[Symbol.asyncDispose]()
    // A store whose index cannot be written must still close.
    await this.#deps.completeTrees.writeUses().catch(() => undefined)
  }
}
