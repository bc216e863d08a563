/**
 * Makes the directories of attempts, and clears them away.
 *
 * Most builds leave some of their writable directories alone, and making and removing those is the largest single cost of
 * a small job. So the directory of a sealed attempt serves a later one, with the directories in it that no build has
 * changed. Their ctime tells that: the kernel sets it at every change of content, mode, times or flags, and no process
 * can set it back.
 */
import { existsSync, lstatSync, mkdirSync, readdirSync, renameSync, unlinkSync } from 'node:fs'
import { rmdir } from 'node:fs/promises'
import { join } from 'node:path'
import type { Clock, Timer } from '../../base/clock.ts'
import { inlineFileWorkers, runJob, type FileWorkers } from '../../files/threads/file-workers.ts'
import { removeTree } from '../../files/threads/remove-job.ts'
import { makeWritable } from './attempt-directory.ts'
import { outerIds, WRITABLE } from '../sandbox/sandbox-layout.ts'
import { Spares } from '../executor/spares.ts'

/** Small directories wait for so long at most, so that others are told of the result first. */
const LATER_MS = 100
/** A directory with more than this is removed at once: the next build may need the room. */
const SMALL_BYTES_MAX = 1024 * 1024
/** Times of files advance in ticks of up to 10 ms. A change within the tick in which a directory was made does not show. */
const SETTLED_MS = 25
/** Every build changes `out`. */
const PREPARED: readonly string[] = WRITABLE.filter((name) => name !== 'out')

/** An empty writable directory as it was made. */
interface Prepared {
  readonly name: string
  readonly ctimeMs: number
}

interface Spare {
  readonly path: string
  readonly prepared: readonly Prepared[]
  /** From then on a change would show in all of them. */
  readonly settledAtMs: number
}

export interface AttemptDirectoriesDeps {
  readonly clock: Clock
  /** Without them large directories are removed on the main thread. */
  readonly workers?: FileWorkers | undefined
  readonly onError: (error: unknown) => void
}

export class AttemptDirectories implements AsyncDisposable {
  readonly #clock: Clock
  readonly #workers: FileWorkers
  readonly #directory: string
  readonly #owner = outerIds()
  readonly #spares: Spares<Spare>
  /** The prepared directories that each sealed attempt began with, by the path of the attempt. */
  readonly #inUse = new Map<string, readonly Prepared[]>()
  #keptCount = 0
  /** The small directories that wait are cleared together. */
  #later: { readonly due: PromiseWithResolvers<void>; readonly timer: Timer } | undefined
  #clearedAtMs = Number.NEGATIVE_INFINITY

  /** Spare directories wait in `directory`, beside those of the attempts. */
  constructor(deps: AttemptDirectoriesDeps, directory: string) {
    this.#clock = deps.clock
    this.#workers = deps.workers ?? inlineFileWorkers()
    this.#directory = directory
    this.#spares = new Spares(deps, ({ path }) => removeTree(path))
  }

  /** The directory of a sealed attempt may have empty writable directories already; any other is empty. */
  make(path: string, { isSealed }: { readonly isSealed: boolean }): void {
    const nowMs = this.#clock.nowMs()
    const spare = isSealed
      ? this.#spares.take(({ settledAtMs }) => settledAtMs <= nowMs)
      : undefined
    // An operator may have removed it to make room.
    const isMoved = spare !== undefined && existsSync(spare.path)
    if (isMoved) renameSync(spare.path, path)
    else mkdirSync(path, { mode: 0o711 })
    if (isSealed) this.#inUse.set(path, isMoved ? spare.prepared : [])
    // The process is awake anyway, and has started this build by the next turn.
    if (this.#later !== undefined && nowMs - this.#clearedAtMs >= LATER_MS)
      setImmediate(() => this.#clearWaiting())
  }

  /**
   * To be called when no process of the attempt is alive. Resolves when nothing is at `path` any more. `diskBytes` is what
   * the directory takes, where that is known.
   */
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
      // As on a full disk.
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
      makeWritable(join(path, name), this.#owner)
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
 * The removal of a directory frees a block, and some file systems wait for the disk to discard that. An overlay leaves a dozen
 * directories, so another thread waits. Throws for odd names and modes.
 */
async function removeSmall(path: string): Promise<void> {
  if (!lstatSync(path).isDirectory()) return unlinkSync(path)
  for (const entry of readdirSync(path, { withFileTypes: true }))
    if (entry.isDirectory()) await removeSmall(join(path, entry.name))
    else unlinkSync(join(path, entry.name))
  await rmdir(path)
}

/** Some file systems count whole seconds: there a time says nothing. */
function isUnchanged(path: string, ctimeMs: number): boolean {
  return ctimeMs % 1000 !== 0 && lstatSync(path, { throwIfNoEntry: false })?.ctimeMs === ctimeMs
}
