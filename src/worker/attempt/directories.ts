/**
 * Creates, reuses and removes attempt directories.
 *
 * Most builds leave some writable directories untouched, and creating and removing them is the largest cost of a small
 * job. So the directory of a hermetic attempt is reused with its unchanged subdirectories. Changes are detected by
 * ctime, which the kernel updates at every change of content, mode, times or flags, and no process can reset.
 */
import { existsSync, lstatSync, mkdirSync, readdirSync, renameSync, unlinkSync } from 'node:fs'
import { rmdir } from 'node:fs/promises'
import { join } from 'node:path'
import type { Clock, Timer } from '../../base/clock.ts'
import { inlineFileWorkers, runJob, type FileWorkers } from '../../files/threads/file-workers.ts'
import { removeTree } from '../../files/threads/remove-job.ts'
import { makeWritableDirectory } from './attempt-directory.ts'
import { buildUserIds, WRITABLE_DIRECTORIES } from '../sandbox/sandbox-layout.ts'
import { ReusableResourcePool } from '../executor/reusable-resource-pool.ts'

/** Maximum delay before a small directory is cleaned up. The delay lets the result be reported first. */
const LATER_MS = 100
/** Larger directories are removed at once, because the next build may need the disk space. */
const SMALL_BYTES_MAX = 1024 * 1024
/** Minimum age of a directory before reuse. ctime has ticks of up to 10 ms, and hides changes within a tick. */
const SETTLED_MS = 25
/** The subdirectories that can be reused: all but `out`, which every build changes. */
const PREPARED: readonly string[] = WRITABLE_DIRECTORIES.filter((name) => name !== 'out')

/** An empty writable directory and its ctime at creation. */
interface Prepared {
  readonly name: string
  readonly ctimeMs: number
}

interface Spare {
  readonly path: string
  readonly prepared: readonly Prepared[]
  /** Time from which any change to the prepared directories would alter their ctime. */
  readonly settledAtMs: number
}

export interface AttemptDirectoriesDeps {
  readonly clock: Clock
  /** Threads that remove large directories. Defaults to the main thread. */
  readonly workers?: FileWorkers | undefined
  readonly onError: (error: unknown) => void
}

export class AttemptDirectories implements AsyncDisposable {
  readonly #clock: Clock
  readonly #workers: FileWorkers
  readonly #directory: string
  readonly #owner = buildUserIds()
  readonly #spares: ReusableResourcePool<Spare>
  /** The reused subdirectories of each running hermetic attempt, by attempt path. */
  readonly #inUse = new Map<string, readonly Prepared[]>()
  #keptCount = 0
  /** The pending batch cleanup of small directories. */
  #later: { readonly due: PromiseWithResolvers<void>; readonly timer: Timer } | undefined
  #clearedAtMs = Number.NEGATIVE_INFINITY

  /** `directory` holds both the attempt directories and the spare ones. */
  constructor(deps: AttemptDirectoriesDeps, directory: string) {
    this.#clock = deps.clock
    this.#workers = deps.workers ?? inlineFileWorkers()
    this.#directory = directory
    this.#spares = new ReusableResourcePool(deps, ({ path }) => removeTree(path))
  }

  /** Creates an attempt directory. For a hermetic attempt it may already contain empty writable directories. */
  make(path: string, { isSealed }: { readonly isSealed: boolean }): void {
    const nowMs = this.#clock.nowMs()
    const spare = isSealed
      ? this.#spares.take(({ settledAtMs }) => settledAtMs <= nowMs)
      : undefined
    // An operator may have deleted the spare directory to free disk space.
    const isMoved = spare !== undefined && existsSync(spare.path)
    if (isMoved) renameSync(spare.path, path)
    else mkdirSync(path, { mode: 0o700 })
    if (isSealed) this.#inUse.set(path, isMoved ? spare.prepared : [])
    // Run the pending cleanup now to save a timer wake-up, but only after this build has started.
    if (this.#later !== undefined && nowMs - this.#clearedAtMs >= LATER_MS)
      setImmediate(() => this.#clearWaiting())
  }

  /** Removes or recycles the directory at `path`, whose size is `diskBytes` if known. All processes of the attempt must have exited. */
  async clear(path: string, diskBytes = Number.POSITIVE_INFINITY): Promise<void> {
    const prepared = this.#inUse.get(path)
    this.#inUse.delete(path)
    if (diskBytes > SMALL_BYTES_MAX) return runJob(this.#workers, 'remove-tree', path, diskBytes)
    this.#later ??= {
      due: Promise.withResolvers(),
      timer: this.#clock.setTimer(LATER_MS, () => this.#clearWaiting()),
    }
    await this.#later.due.promise
    if (prepared === undefined) return removeTree(path)
    try {
      this.#spares.keep(await this.#renew(path, prepared))
    } catch {
      // Recycling can fail, for example on a full disk.
      await removeTree(path)
    }
  }

  /** Removes the spare directories. To be called once every `clear` has resolved. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.#spares[Symbol.asyncDispose]()
  }

  #clearWaiting(): void {
    this.#clearedAtMs = this.#clock.nowMs()
    this.#later?.timer.cancel()
    this.#later?.due.resolve()
    this.#later = undefined
  }

  async #renew(path: string, before: readonly Prepared[]): Promise<Spare> {
    const unchanged = before.filter(({ name, ctimeMs }) => isUnchanged(join(path, name), ctimeMs))
    const isKept = (name: string): boolean => unchanged.some((kept) => kept.name === name)
    for (const name of readdirSync(path)) if (!isKept(name)) await removeUsed(join(path, name))
    const made = PREPARED.filter((name) => !isKept(name)).map((name) => {
      makeWritableDirectory(join(path, name), this.#owner)
      return { name, ctimeMs: lstatSync(join(path, name)).ctimeMs }
    })
    const spare = join(this.#directory, `spare-${this.#keptCount++}`)
    renameSync(path, spare)
    const settledAtMs = this.#clock.nowMs() + (made.length === 0 ? 0 : SETTLED_MS)
    return { path: spare, prepared: [...unchanged, ...made], settledAtMs }
  }
}

const removeUsed = (path: string): Promise<void> => removeSmall(path).catch(() => removeTree(path))

/**
 * Removes a small tree; throws on unusual names and modes. Only `rmdir` is asynchronous: some file systems wait for the
 * disk to discard the freed block, and an overlay leaves a dozen directories.
 */
async function removeSmall(path: string): Promise<void> {
  if (!lstatSync(path).isDirectory()) return unlinkSync(path)
  for (const entry of readdirSync(path, { withFileTypes: true }))
    if (entry.isDirectory()) await removeSmall(join(path, entry.name))
    else unlinkSync(join(path, entry.name))
  await rmdir(path)
}

/** Compares ctimes. Returns false on file systems with one-second resolution, which could hide a change. */
function isUnchanged(path: string, ctimeMs: number): boolean {
  return ctimeMs % 1000 !== 0 && lstatSync(path, { throwIfNoEntry: false })?.ctimeMs === ctimeMs
}
