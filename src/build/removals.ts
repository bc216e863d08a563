/** Removes the directories that attempts leave. */
import { rmdirSync } from 'node:fs'
import { join } from 'node:path'
import { sleep, type Clock } from '../base/clock.ts'
import { removeTree } from '../files/workers/remove-job.ts'
import { inlineFileWorkers, runJob, type FileWorkers } from '../files/workers/file-workers.ts'
import { WRITABLE } from './sandbox-layout.ts'

/** Small directories wait for so long, so that others are told of the result first. */
const LATER_MS = 100
/** A directory with more than this is removed at once, by a thread: the next build may need the room. */
const SMALL_BYTES_MAX = 1024 * 1024

/**
 * Resolves when the directory is gone. `diskBytes`: what it takes, where that is known. Small ones are removed on this
 * thread: another one that starts for them costs more than removing a thousand.
 */
export async function removeAttempt(
  {
    clock,
    workers = inlineFileWorkers(),
  }: { readonly clock: Clock; readonly workers?: FileWorkers | undefined },
  path: string,
  diskBytes = Number.POSITIVE_INFINITY,
): Promise<void> {
  if (diskBytes > SMALL_BYTES_MAX) return runJob(workers, 'remove-tree', path)
  await sleep(clock, LATER_MS)
  await removeEmpty(path)
}

/** Most attempts leave nothing but the directories that we made: then nobody looks into them first. */
async function removeEmpty(path: string): Promise<void> {
  try {
    for (const name of WRITABLE) rmdirSync(join(path, name))
    rmdirSync(path)
  } catch {
    // Whatever it is that is left, or cannot be removed.
    await removeTree(path)
  }
}
