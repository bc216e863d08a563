/**
 * The state of the files of this machine that a build without an image can read: all of /usr, and the settings of tools.
 * A result is labelled with the state that it was built in, and is a cache hit only while a worker has that state
 * (scheduler/work/freshness.ts).
 */
import type { Logger } from 'pino'
import type { BackgroundTask, BackgroundTasks } from '../../base/background-tasks.ts'
import type { Clock, Timer } from '../../base/clock.ts'
import { MeshError, messageOf } from '../../base/errors.ts'
import type {
  FileWatcher,
  HostFilesScan,
  HostFileChangeListener,
} from '../../worker/running/file-watcher.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { HostFilesWire } from '../../wire/jobs/host-files.ts'

/** Delay between a change and the scan. It doubles while files keep changing, as during an upgrade. */
const PAUSE_MS = 50
const PAUSE_MS_MAX = 30_000
/** Cache lookups wait this long for a scan; after that they miss. */
const SCAN_WAIT_MS = 20_000
/** Interval of periodic scans, which find new mounts. `UNWATCHED_RESCAN_MS` applies if inotify misses directories. */
const RESCAN_MS = 10 * 60_000
const UNWATCHED_RESCAN_MS = 30_000
const RESTART = { firstMs: 2_000, maxMs: 10 * 60_000 }

export interface HostFilesMonitorDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly tasks: BackgroundTasks
  readonly startWatcher: (listener: HostFileChangeListener) => Promise<FileWatcher>
  /** Rehashes the host's programs. A change of host files is reported only afterwards, with the new program digests. */
  readonly readPrograms: () => Promise<void>
  readonly onChange: () => void
}

export class HostFilesMonitor implements Disposable {
  readonly #deps: HostFilesMonitorDeps
  #watcher: FileWatcher | undefined
  /** The last scan during which no file changed, and the time since which the files have had that state. */
  #last: (HostFilesScan & { readonly sinceWallMs: number }) | undefined
  /** Time since which the state of the host's files is unknown; undefined while the last scan is current. */
  #unknownSinceMs: number | undefined
  /** A path that has changed since the last scan started, if any. */
  #changed: string | undefined
  #cause: string | undefined
  #isScanning = false
  #pauseMs = PAUSE_MS
  #timer: Timer | undefined
  #failure: string | undefined
  #task: BackgroundTask | undefined

  constructor(deps: HostFilesMonitorDeps) {
    this.#deps = deps
    this.#unknownSinceMs = deps.clock.nowMs()
  }

  /** Starts the watcher and the first scan. */
  start(): void {
    this.#task = this.#deps.tasks.start('file-watcher', (signal) => this.#startWatcher(signal), {
      backoff: RESTART,
      // `problems` reports a watcher that cannot start.
      isExpected: () => this.#failure !== undefined,
    })
  }

  /** Succeeds once the new watcher has scanned the files. */
  async #startWatcher(signal: AbortSignal): Promise<void> {
    this.#timer?.cancel()
    const first = Promise.withResolvers<string | undefined>()
    try {
      this.#watcher = await this.#deps.startWatcher({
        changed: (path) => this.#onChanged(path),
        scanned: (scan) => {
          first.resolve(undefined)
          void this.#onScanned(scan)
        },
        ended: (reason) => {
          first.resolve(reason)
          this.#onEnded(reason)
        },
      })
    } catch (error) {
      const reason = messageOf(error)
      if (reason !== this.#failure)
        this.#deps.log.warn({ reason }, 'the files of the machine cannot be watched')
      this.#failure = reason
      this.#deps.onChange()
      throw error
    }
    this.#failure = undefined
    if (signal.aborted) return this.#watcher[Symbol.dispose]()
    this.scan()
    const reason = await first.promise
    if (reason !== undefined)
      throw new MeshError('MESH0505', `the file watcher has ended: ${reason}`)
  }

  /** The state to report in sync messages; undefined if the watcher is unavailable. */
  get report(): HostFilesWire | undefined {
    if (this.#failure !== undefined) return undefined
    if (this.#unknownSinceMs === undefined && this.#last !== undefined)
      return { digests: [this.#last.digest], sinceWallMs: this.#last.sinceWallMs }
    const waitedMs = this.#deps.clock.nowMs() - (this.#unknownSinceMs ?? 0)
    return { digests: [], isScanning: waitedMs < SCAN_WAIT_MS }
  }

  get problems(): string[] {
    if (this.#failure !== undefined)
      return [
        `only declared tools are in the cache key, since /usr cannot be watched: ${this.#failure}; install a C compiler or a package of mesh`,
      ]
    const count = this.#last?.unwatchedCount ?? 0
    if (count === 0) return []
    return [
      `${count} directories that builds can read are not watched, so a change there takes ${UNWATCHED_RESCAN_MS / 1000} s to count: raise the sysctl fs.inotify.max_user_watches, unless they are on a network file system`,
    ]
  }

  /** The digest of the files if they have not changed since that time. */
  digestSince(wallMs: number): Digest | undefined {
    const last = this.#unknownSinceMs === undefined ? this.#last : undefined
    return last !== undefined && last.sinceWallMs < wallMs ? last.digest : undefined
  }

  scan(): void {
    if (this.#isScanning || this.#watcher === undefined) return
    this.#timer?.cancel()
    this.#isScanning = true
    this.#changed = undefined
    this.#watcher.scan()
  }

  #onChanged(path: string): void {
    this.#changed = path
    this.#cause ??= path
    this.#forget()
    if (!this.#isScanning) this.#later(this.#pauseMs, () => this.scan())
  }

  async #onScanned(scan: HostFilesScan): Promise<void> {
    const { clock, log, readPrograms, onChange } = this.#deps
    const last = this.#last
    const isOther = last !== undefined && last.digest !== scan.digest
    if (isOther) this.#forget()
    const watcher = this.#watcher
    if (isOther && this.#changed === undefined) await readPrograms()
    if (watcher !== this.#watcher) return
    this.#isScanning = false
    if (this.#changed !== undefined) {
      this.#pauseMs = Math.min(PAUSE_MS_MAX, 2 * this.#pauseMs)
      this.#later(this.#pauseMs, () => this.scan())
      return
    }
    if (isOther)
      log.info(
        { path: this.#cause },
        'files that builds can read have changed: earlier results of this machine are no cache hits',
      )
    const isSame = !isOther && last?.newestWallMs === scan.newestWallMs
    // A file may have a time in the future, if the clock was set back.
    const sinceWallMs = isSame ? last.sinceWallMs : Math.min(scan.newestWallMs, clock.wallMs())
    this.#last = { ...scan, sinceWallMs }
    this.#unknownSinceMs = undefined
    this.#cause = undefined
    this.#pauseMs = PAUSE_MS
    this.#later(scan.unwatchedCount > 0 ? UNWATCHED_RESCAN_MS : RESCAN_MS, () => this.scan())
    onChange()
  }

  #onEnded(reason: string): void {
    this.#deps.log.warn({ reason }, 'the file watcher has ended and is started again')
    this.#watcher = undefined
    this.#isScanning = false
    this.#forget()
    this.#later(RESTART.firstMs / 2, () => this.#task?.wake())
  }

  #forget(): void {
    if (this.#unknownSinceMs !== undefined) return
    this.#unknownSinceMs = this.#deps.clock.nowMs()
    this.#deps.onChange()
  }

  #later(delayMs: number, action: () => void): void {
    this.#timer?.cancel()
    this.#timer = this.#deps.clock.setTimer(delayMs, action)
  }

  [Symbol.dispose](): void {
    this.#task?.stop()
    this.#timer?.cancel()
    this.#watcher?.[Symbol.dispose]()
    this.#watcher = undefined
  }
}
