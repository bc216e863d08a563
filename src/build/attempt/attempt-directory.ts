/**
 * Creates an attempt's build directory on the host, and takes ownership of it afterwards. That happens only when no
 * process of the build is alive, so that no path can change in the meantime.
 */
import {
  chmodSync,
  chownSync,
  constants,
  existsSync,
  lchownSync,
  lstatSync,
  mkdirSync,
  readdirSync,
  writeFileSync,
  type Stats,
} from 'node:fs'
import { cp, mkdir, symlink } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { setImmediate } from 'node:timers/promises'
import { hasCode } from '../../base/errors.ts'
import type { BuildSpec, StorePlace } from '../executor/executor-protocol.ts'
import { CHANGES, OVERLAY_SCRATCH, WRITABLE } from '../sandbox/sandbox-layout.ts'

/** Entries between two turns of the event loop. */
const BATCH = 500
/** Below this no tree can be stored (wire/core/tree.ts), so nobody reads it. */
const OWNED_DEPTH_MAX = 128

/** Makes the writable directories that are not there yet. Synchronous: a few calls of microseconds. */
export function makeAttemptDirectory(
  spec: BuildSpec,
  owner: { uid: number; gid: number } | undefined,
): void {
  if ((spec.image?.layers ?? []).length > 0 && spec.isInMemory !== true)
    mkdirSync(join(spec.directory, CHANGES), { mode: 0o700 })
  if (spec.overlay !== undefined) mkdirSync(join(spec.directory, OVERLAY_SCRATCH), { mode: 0o700 })
  for (const name of WRITABLE) {
    const path = join(spec.directory, name)
    if (!existsSync(path)) makeWritable(path, owner)
  }
  if (spec.store !== undefined) writeFiles(spec, spec.store, owner)
}

/** Makes a directory that belongs to `owner`, whom the build runs as. */
export function makeWritable(path: string, owner: { uid: number; gid: number } | undefined): void {
  mkdirSync(path, { mode: 0o700 })
  if (owner !== undefined && owner.uid !== process.geteuid?.())
    chownSync(path, owner.uid, owner.gid)
}

/** Writes the files that a builder of Nix or Guix begins with, and lets all users write in its /tmp, as machines do. */
function writeFiles(
  { directory }: BuildSpec,
  { files }: StorePlace,
  owner: { uid: number; gid: number } | undefined,
): void {
  chmodSync(join(directory, 'tmp'), 0o1777)
  for (const [name, content] of Object.entries(files)) {
    const path = join(directory, 'work', name)
    writeFileSync(path, content, { mode: 0o644, flag: 'wx' })
    if (owner !== undefined) chownSync(path, owner.uid, owner.gid)
  }
}

/** A path that begins with `/build`, as it is for a plain process. */
export function plainPath(spec: Pick<BuildSpec, 'directory'>, path: string): string {
  return path === '/build' || path.startsWith('/build/')
    ? `${spec.directory}${path.slice('/build'.length)}`
    : path
}

/** Copies inputs to where a plain process finds them: without walls nothing else protects the store. */
export async function copyInputs(spec: BuildSpec): Promise<void> {
  for (const { path, source } of spec.inputs) {
    const target = plainPath(spec, path)
    await mkdir(dirname(target), { recursive: true })
    if (source.kind === 'symlink') await symlink(source.target, target)
    else
      await cp(source.hostPath, target, {
        recursive: true,
        verbatimSymlinks: true,
        errorOnExist: true,
        force: false,
        // All files have the same time, as in the store, so that make takes no file for older than another.
        preserveTimestamps: true,
        mode: constants.COPYFILE_FICLONE,
      })
  }
}

/**
 * Makes everything below `path` ours and readable by us. Follows no link. `ownerRuns`: what its owner cannot execute is
 * no program, whoever else could; so it is for Nix and Guix.
 */
export async function takeOwnership(
  path: string,
  { ownerRuns = false }: { readonly ownerRuns?: boolean } = {},
): Promise<void> {
  const uid = process.geteuid?.() ?? 0
  const gid = process.getegid?.() ?? 0
  let count = 0
  const pending: { path: Buffer; depth: number }[] = [{ path: Buffer.from(path), depth: 0 }]
  for (let next = pending.pop(); next !== undefined; next = pending.pop()) {
    let stat: Stats
    try {
      stat = lstatSync(next.path)
    } catch (error) {
      if (hasCode(error, 'ENAMETOOLONG')) continue // no tree can hold it either
      throw error
    }
    if (stat.uid !== uid) lchownSync(next.path, uid, gid)
    const needed = stat.isDirectory() ? 0o700 : 0o400
    // Nor does what it left run as anybody, or belong to a group, when it is ours.
    const isNoProgram = ownerRuns && stat.isFile() && (stat.mode & 0o100) === 0
    const kept = isNoProgram ? stat.mode & ~0o111 : stat.mode
    const isOdd = (stat.mode & needed) !== needed || (stat.mode & 0o6000) !== 0
    if (!stat.isSymbolicLink() && (isOdd || kept !== stat.mode))
      chmodSync(next.path, (kept | needed) & 0o777)
    if (stat.isDirectory() && next.depth < OWNED_DEPTH_MAX)
      for (const name of readdirSync(next.path, { encoding: 'buffer' }))
        pending.push({ path: joinBytes(next.path, name), depth: next.depth + 1 })
    if (++count % BATCH === 0) await setImmediate()
  }
}

/** Names are bytes: a build may leave some that are not UTF-8. */
function joinBytes(directory: Buffer, name: Buffer): Buffer {
  return Buffer.concat([directory, Buffer.from('/'), name])
}
