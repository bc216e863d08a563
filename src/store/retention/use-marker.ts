/** Marks files and whole trees as used without reading the files, for cache hits whose outputs nobody downloads. */
import type { BackgroundTask, BackgroundTasks } from '../../base/background-tasks.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { BlobFiles } from '../fs/blob-files.ts'
import type { UseClock } from './use-clock.ts'
import { GcTreeMarker } from './marks.ts'
import type { RetainedRef } from './retained-entry.ts'

/** Beyond this many waiting entries, the oldest are not marked. */
const WAITING_USES_MAX = 100_000
const WALKED_TREES_MAX = 10_000
/** Hits come in bursts, and their trees share directories. */
const GATHER_MS = 1_000

interface UseMarkerDeps {
  readonly files: BlobFiles
  readonly tasks: BackgroundTasks
  readonly useClock: UseClock
}

export class UseMarker implements AsyncDisposable {
  readonly #deps: UseMarkerDeps
  readonly #waiting = new BoundedMap<Digest, RetainedRef>(WAITING_USES_MAX)
  /** When each tree was last walked. The last use of its listing does not tell, since a client may read only that. */
  readonly #walkedAtMs = new BoundedMap<Digest, number>(WALKED_TREES_MAX)
  readonly #task: BackgroundTask
  #isScheduled = false

  constructor(deps: UseMarkerDeps) {
    this.#deps = deps
    this.#task = deps.tasks.start('blob-use', (signal) => this.#run(signal), { afterMs: Infinity })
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
    const { files, useClock } = this.#deps
    const marker = new GcTreeMarker({
      read: (digest, bytesMax) => files.readQuietly(digest, bytesMax),
      admit(digest) {
        const record = signal?.aborted === true ? undefined : files.find(digest)
        if (record !== undefined) files.use(digest, record)
        return record !== undefined
      },
    })
    const entries = [...this.#waiting.values()]
    this.#waiting.clear()
    for (const entry of entries) {
      if (!useClock.isOutdated(this.#walkedAtMs.get(entry.digest) ?? -Infinity)) continue
      if (entry.kind === 'dir') this.#walkedAtMs.setNewest(entry.digest, useClock.nowMs())
      await marker.mark(entry)
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#task[Symbol.asyncDispose]()
  }
}
