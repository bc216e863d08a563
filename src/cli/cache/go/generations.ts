/**
 * Bounds the directory of Go's objects without a lock, and without removing a file that a running go command was given.
 *
 * The directory has generations `g1`, `g2`, … A run registers in the newest one, and gives go only paths in it. A file
 * of the generation before is linked into the run's own. A run that finds the newest generation at half of the limit
 * begins another one. Older generations than these two are removed as a whole, once no live run is registered in them.
 */
import { appendFileSync, mkdirSync, readFileSync, readlinkSync, rmSync, statSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { hostname } from 'node:os'
import { join } from 'node:path'
import type { Clock } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import { derivedId } from '../../../base/random.ts'
import { ifAccessible } from '../../../io/fs/if-accessible.ts'
import { makeDirectories } from '../../../io/fs/make-directories.ts'
import { readdirOrEmptySync } from '../../../io/fs/readdir-or-empty.ts'
import { isAlive } from '../../../io/process/is-alive.ts'

const BLOCK_BYTES = 4096
/** File that tracks a cache generation's size, one byte per disk block: appends are atomic, and `stat` is the sum. */
const TALLY = 'blocks'
const RUNS = 'runs'
/** How long a process in another container is assumed alive, since its pid cannot be checked. */
const FOREIGN_RUN_MS = 24 * 3600_000
const REGISTRATIONS_MAX = 5
const GENERATION = /^g([1-9]\d{0,14})$/

export interface CacheGenerationHandle extends Disposable {
  /** Directory of the cache generation that this process uses. It is not removed while the process runs. */
  readonly current: string
  /** Directory of the previous generation. It may be missing or be removed at any time. */
  readonly previous: string
  /** Directory for unfinished files. It is cleaned up after the run, even after `kill -9`. */
  readonly scratch: string
  /** Adds a file's size to the total of the current cache generation. */
  count(sizeBytes: number): void
}

const pathOf = (directory: string, generation: number): string => join(directory, `g${generation}`)

const generationsIn = (directory: string): number[] =>
  readdirOrEmptySync(directory).flatMap((name) => Number(GENERATION.exec(name)?.[1]) || [])

const newestIn = (directory: string): number => Math.max(1, ...generationsIn(directory))

/** Returns an id for the scope in which pids are valid: host, boot and pid namespace. */
function pidSpace(): string {
  const boot = ifAccessible(() => readFileSync('/proc/sys/kernel/random/boot_id', 'utf8'))
  const namespace = ifAccessible(() => readlinkSync('/proc/self/ns/pid'))
  return derivedId('in', `${hostname()} ${boot} ${namespace}`)
}

export async function acquireCacheGeneration(
  directory: string,
  bytesMax: number,
): Promise<CacheGenerationHandle> {
  await makeDirectories(directory)
  for (let attempt = 0; attempt < REGISTRATIONS_MAX; attempt++) {
    const newest = newestIn(directory)
    const blocks = ifAccessible(() => statSync(join(pathOf(directory, newest), TALLY)).size) ?? 0
    const generation = blocks * BLOCK_BYTES >= bytesMax / 2 ? newest + 1 : newest
    const current = pathOf(directory, generation)
    const scratch = join(current, RUNS, `${process.pid}-${pidSpace()}`)
    const leave = (): void => rmSync(scratch, { recursive: true, force: true })
    mkdirSync(scratch, { recursive: true })
    // Recheck for a race: if this cache generation is still the newest, any later cleanup will see that we use it.
    if (newestIn(directory) === generation)
      return {
        current,
        previous: pathOf(directory, generation - 1),
        scratch,
        count: (sizeBytes) =>
          appendFileSync(join(current, TALLY), Buffer.alloc(Math.ceil(sizeBytes / BLOCK_BYTES))),
        [Symbol.dispose]: leave,
      }
    leave()
  }
  throw new MeshError('MESH0604', 'other go commands fill it faster than this one can begin')
}

/** Removes old generations, and the files of killed runs. Several processes may do this at once, or be interrupted. */
export async function removeOldGenerations(clock: Clock, directory: string): Promise<void> {
  const generations = generationsIn(directory)
  const newest = Math.max(...generations)
  const here = pidSpace()
  const remove = (path: string): Promise<void> => rm(path, { recursive: true, force: true })
  for (const generation of generations) {
    const runs = join(pathOf(directory, generation), RUNS)
    let isUsed = generation >= newest - 1
    for (const name of readdirOrEmptySync(runs)) {
      const changedWallMs = ifAccessible(() => statSync(join(runs, name)).mtimeMs) ?? 0
      const isLive = name.endsWith(here)
        ? isAlive(Number.parseInt(name))
        : clock.wallMs() - changedWallMs < FOREIGN_RUN_MS
      if (isLive) isUsed = true
      else await remove(join(runs, name))
    }
    if (!isUsed) await remove(pathOf(directory, generation))
  }
}
