/** Removes build directories, handling missing permissions, non-UTF-8 names and overlong paths. Never follows symlinks. */
import {
  chmodSync,
  lstatSync,
  mkdtempSync,
  readdirSync,
  renameSync,
  rmdirSync,
  unlinkSync,
} from 'node:fs'
import { join } from 'node:path'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { hasCode } from '../../base/errors.ts'

/** Maximum recursion depth. Deeper directories are moved up first, to keep paths short. */
const DEPTH_MAX = 12
/** Number of unlinks (under 1 ms) between yields to other jobs. */
const UNLINKS_PER_TURN = 64

/** Removes a file or directory tree. A missing path is not an error. */
export function* removeTreeJob(path: string): Generator<undefined, void> {
  try {
    if (!lstatSync(path).isDirectory()) return unlinkSync(path)
    // Repeat, since deep subdirectories are moved up into `path` while it is emptied.
    while (!tryRmdir(path)) yield* empty(Buffer.from(path), path, 0)
  } catch (error) {
    if (!hasCode(error, 'ENOENT')) throw error
  }
}

/** Runs `removeTreeJob` on the calling thread. */
export async function removeTree(path: string): Promise<void> {
  const removing = removeTreeJob(path)
  while (removing.next().done !== true) await nextTurn()
}

function tryRmdir(path: string): boolean {
  try {
    rmdirSync(path)
    return true
  } catch (error) {
    if (!hasCode(error, 'ENOTEMPTY', 'EEXIST')) throw error
    return false
  }
}

function* empty(directory: Buffer, top: string, depth: number): Generator<undefined, void> {
  chmodSync(directory, 0o700)
  const entries = readdirSync(directory, { encoding: 'buffer', withFileTypes: true })
  for (const [at, entry] of entries.entries()) {
    if (at % UNLINKS_PER_TURN === UNLINKS_PER_TURN - 1) yield undefined
    const path = joinBytes(directory, entry.name)
    if (!entry.isDirectory()) unlinkSync(path)
    else if (depth < DEPTH_MAX) {
      yield* empty(path, top, depth + 1)
      rmdirSync(path)
    } else {
      chmodSync(path, 0o700) // rename must update the directory's `..`
      renameSync(path, join(mkdtempSync(join(top, '.deep-')), 'd'))
    }
  }
}

/** Names are bytes: a build may leave some that are not UTF-8. */
function joinBytes(directory: Buffer, name: Buffer): Buffer {
  return Buffer.concat([directory, Buffer.from('/'), name])
}
