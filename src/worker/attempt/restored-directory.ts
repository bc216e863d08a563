/** Puts what `--keep-failed` kept of an attempt (kept-directory.ts) into the sandbox of a shell. */
import { chmodSync, lchownSync, lstatSync, readdirSync, readFileSync } from 'node:fs'
import { cp } from 'node:fs/promises'
import { join } from 'node:path'
import { setImmediate } from 'node:timers/promises'
import { WRITABLE_DIRECTORIES } from '../sandbox/sandbox-layout.ts'
import { KEPT_IMAGE } from './kept-directory.ts'
import { ARGS_MAX } from '../../wire/jobs/derivation.ts'

/** Number of entries to process before yielding to the event loop. */
const BATCH = 500

/** Copies the writable directories of the materialized tree `kept` to `directory`, and gives them to `owner`. */
export async function restoreDirectories(
  kept: string,
  directory: string,
  owner: { readonly uid: number; readonly gid: number },
): Promise<void> {
  const pending: string[] = []
  for (const name of WRITABLE_DIRECTORIES) {
    const [from, to] = [join(kept, name), join(directory, name)]
    if (lstatSync(from, { throwIfNoEntry: false })?.isDirectory() !== true) continue
    await cp(from, to, { recursive: true, verbatimSymlinks: true, preserveTimestamps: true })
    pending.push(to)
  }
  // Parents come last, so that no process of the owner can replace a path while this one follows it.
  for (const [at, path] of pending.entries()) {
    if (at % BATCH === 0) await setImmediate()
    if (lstatSync(path).isDirectory())
      for (const name of readdirSync(path)) pending.push(join(path, name))
  }
  for (const [at, path] of pending.toReversed().entries()) {
    if (at % BATCH === 0) await setImmediate()
    const stat = lstatSync(path)
    if (!stat.isSymbolicLink()) chmodSync(path, (stat.mode & 0o777) | 0o200)
    lchownSync(path, owner.uid, owner.gid)
  }
}

/** Wraps a command so that it first removes the files that the build had removed from its image. */
export function afterRemovals(kept: string, argv: readonly string[]): readonly string[] {
  const list = join(kept, KEPT_IMAGE.removed)
  if (lstatSync(list, { throwIfNoEntry: false })?.isFile() !== true) return argv
  const paths = readFileSync(list, 'utf8')
    .split('\0')
    .slice(0, -1)
    .slice(0, ARGS_MAX - argv.length - 5)
  const script = 'while [ "$1" != -- ]; do rm -rf -- "$1"; shift; done; shift; exec "$@"'
  return ['/bin/sh', '-c', script, 'sh', ...paths, '--', ...argv]
}
