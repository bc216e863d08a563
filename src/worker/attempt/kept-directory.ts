/**
 * Prepares the directory of a failed attempt to be stored as a tree (`--keep-failed`): working directory, partial
 * outputs, home, tmp, its changes to its image, and a script that reruns the command.
 *
 * A tree holds only files, directories and links with UTF-8 names; other entries are skipped and listed in LEFT_OUT.
 */
import { lstatSync, readdirSync, rmSync, type Stats } from 'node:fs'
import { mkdir, rename, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { setImmediate } from 'node:timers/promises'
import { hasCode } from '../../base/errors.ts'
import { shellQuote } from '../../base/quote.ts'
import type { Action } from '../../wire/jobs/action.ts'
import { cidOf } from '../../wire/core/digest.ts'
import { TREE_DEPTH_MAX } from '../../wire/core/tree.ts'
import { takeOwnership } from './attempt-directory.ts'
import { splitAtBuildRoot } from './split-at-build-root.ts'
import { IMAGE_CHANGES_DIRECTORY, WRITABLE_DIRECTORIES } from '../sandbox/sandbox-layout.ts'

/** Subdirectory of the attempt directory in which the tree is assembled. */
const KEPT = 'kept'
const RERUN = 'mesh-rerun.sh'
/** The files that the build added to its image or changed, and the NUL-terminated paths of those that it removed. */
export const KEPT_IMAGE = { changed: 'image', removed: 'mesh-removed-from-image' } as const
/** Directories in the root of an image that only hold the mounts of the sandbox. */
const MOUNT_POINTS = ['build', 'dev', 'proc', 'sys', 'tmp']
const LEFT_OUT = 'mesh-left-out.txt'
/** Maximum number of entries in a kept directory. A larger directory is not kept at all. */
const ENTRIES_MAX = 200_000
const LEFT_OUT_MAX = 1_000
/** Number of entries to process before yielding to the event loop. */
const BATCH = 500

export interface KeptDirectory {
  /** The directory to store as a tree. */
  readonly path: string
  readonly sizeBytes: number
}

/** Thrown if the directory cannot be kept. The message is shown to the user. */
export class DirectoryNotKeptError extends Error {}

/**
 * Moves the attempt's writable directories into one tree. All processes of the build must have exited. Throws `DirectoryNotKeptError`
 * if a limit is exceeded.
 */
export async function prepareKeptDirectory(
  directory: string,
  attempt: { readonly id: string; readonly job: string; readonly name: string },
  action: Action,
  { sizeBytesMax }: { readonly sizeBytesMax: number },
): Promise<KeptDirectory> {
  const path = join(directory, KEPT)
  await mkdir(path, { mode: 0o700 })
  for (const name of WRITABLE_DIRECTORIES) {
    const from = join(directory, name)
    if (lstatSync(from, { throwIfNoEntry: false }) === undefined) continue
    await takeOwnership(from)
    await rename(from, join(path, name))
  }
  const { sizeBytes, leftOut } = await clean(path)
  if (sizeBytes > sizeBytesMax)
    throw new DirectoryNotKeptError(
      `it has ${sizeBytes} bytes, at most ${sizeBytesMax} are kept (keep-logs-size)`,
    )
  const ofImage = await keepImageChanges(directory, path, sizeBytesMax - sizeBytes)
  leftOut.push(...ofImage.leftOut)
  if (leftOut.length > 0)
    await writeFile(
      join(path, LEFT_OUT),
      `No tree can hold these, so they are not here:\n${leftOut.join('\n')}\n`,
    )
  await writeFile(join(path, RERUN), rerunScript(attempt, action), { mode: 0o755 })
  return { path, sizeBytes: sizeBytes + ofImage.sizeBytes }
}

/** Moves the upper directory of the image's overlay to `kept`, if there is one and it is within the limits. */
async function keepImageChanges(
  directory: string,
  kept: string,
  sizeBytesMax: number,
): Promise<{ sizeBytes: number; leftOut: string[] }> {
  const upper = join(directory, IMAGE_CHANGES_DIRECTORY, 'upper')
  if (lstatSync(upper, { throwIfNoEntry: false }) === undefined)
    return { sizeBytes: 0, leftOut: [] }
  await takeOwnership(upper)
  for (const name of MOUNT_POINTS) rmSync(join(upper, name), { recursive: true, force: true })
  try {
    const { sizeBytes, leftOut, whiteouts } = await clean(upper)
    if (sizeBytes > sizeBytesMax) throw new DirectoryNotKeptError(`it has ${sizeBytes} bytes`)
    await rename(upper, join(kept, KEPT_IMAGE.changed))
    if (whiteouts.length > 0)
      await writeFile(join(kept, KEPT_IMAGE.removed), whiteouts.map((one) => `/${one}\0`).join(''))
    return { sizeBytes, leftOut: leftOut.map((line) => `${KEPT_IMAGE.changed}/${line}`) }
  } catch (error) {
    if (!(error instanceof DirectoryNotKeptError)) throw error
    return { sizeBytes: 0, leftOut: [`${KEPT_IMAGE.changed}  ${error.message}`] }
  }
}

/**
 * Like `prepareKeptDirectory`, for a Remote Execution API action, whose client needs `out` whatever its size. A killed action
 * has not moved its outputs there, so its working directory is kept too, within the limits.
 */
export async function prepareKeptOutputs(
  directory: string,
  { sizeBytesMax, wasKilled }: { readonly sizeBytesMax: number; readonly wasKilled: boolean },
): Promise<KeptDirectory> {
  const [path, out] = [join(directory, KEPT), join(directory, KEPT, 'out')]
  await mkdir(out, { recursive: true, mode: 0o700 })
  const take = async (name: string, entriesMax: number): Promise<number> => {
    const from = join(directory, 'out', name)
    if (lstatSync(from, { throwIfNoEntry: false })?.isDirectory() !== true) return 0
    await takeOwnership(from)
    const { sizeBytes } = await clean(from, entriesMax)
    if (name === 'work' && sizeBytes > sizeBytesMax) return 0
    await rename(from, join(out, name))
    return sizeBytes
  }
  const outputBytes = await take('out', Number.POSITIVE_INFINITY)
  try {
    return { path, sizeBytes: outputBytes + (wasKilled ? await take('work', ENTRIES_MAX) : 0) }
  } catch (error) {
    if (error instanceof DirectoryNotKeptError) return { path, sizeBytes: outputBytes }
    throw error
  }
}

/** Removes the entries that a tree cannot represent. Throws `DirectoryNotKeptError` if there are too many entries. */
async function clean(
  root: string,
  entriesMax = ENTRIES_MAX,
): Promise<{ sizeBytes: number; leftOut: string[]; whiteouts: string[] }> {
  const leftOut: string[] = []
  const whiteouts: string[] = []
  const pending: { path: Buffer; depth: number }[] = [{ path: Buffer.from(root), depth: 0 }]
  let sizeBytes = 0
  let count = 0
  for (let next = pending.pop(); next !== undefined; next = pending.pop()) {
    if (++count > entriesMax)
      throw new DirectoryNotKeptError(`it has more than ${entriesMax} entries`)
    if (count % BATCH === 0) await setImmediate()
    const why = whyNot(next.path, next.depth)
    if (typeof why === 'string') {
      rmSync(next.path, { recursive: true, force: true })
      const name = next.path.subarray(Buffer.byteLength(root) + 1).toString()
      if (why === WHITEOUT) whiteouts.push(name)
      else if (leftOut.length < LEFT_OUT_MAX) leftOut.push(`${name}  ${why}`)
      continue
    }
    if (why.isFile()) sizeBytes += why.size
    if (why.isDirectory())
      for (const name of readdirSync(next.path, { encoding: 'buffer' }))
        pending.push({
          path: Buffer.concat([next.path, Buffer.from('/'), name]),
          depth: next.depth + 1,
        })
  }
  return { sizeBytes, leftOut, whiteouts }
}

/** How overlayfs marks a file that was removed from a lower layer. */
const WHITEOUT = 'it is a whiteout'

/** Returns the file's stats, or the reason why a tree cannot represent it. */
function whyNot(path: Buffer, depth: number): Stats | string {
  if (!Buffer.from(path.toString()).equals(path)) return 'its name is no text'
  if (depth >= TREE_DEPTH_MAX) return `it lies deeper than ${TREE_DEPTH_MAX} directories`
  try {
    const stat = lstatSync(path)
    if (stat.isCharacterDevice() && stat.rdev === 0) return WHITEOUT
    return stat.isFile() || stat.isDirectory() || stat.isSymbolicLink()
      ? stat
      : 'it is no file, directory or link'
  } catch (error) {
    if (hasCode(error, 'ENAMETOOLONG')) return 'its path is too long'
    throw error
  }
}

/** Quotes a word for the shell, replacing `/build` with the script's directory. */
const placed = (text: string): string => splitAtBuildRoot(text).map(shellQuote).join('"$here"')

/**
 * Returns a script that downloads missing inputs and reruns the command in its own directory, unsandboxed.
 * The script of a job that had a root of its own only refuses.
 */
function rerunScript(
  { id, job, name }: { readonly id: string; readonly job: string; readonly name: string },
  action: Action,
): string {
  if (action.image !== undefined || action.vm !== undefined) {
    const place = action.vm === undefined ? 'an image' : 'a virtual machine'
    const refusal = `${name} ran in ${place}, and on this machine its command could change your files. To enter it: mesh shell ${job}`
    return `#!/bin/sh\necho ${shellQuote(refusal)} >&2\nexit 2\n`
  }
  const lines = [
    '#!/bin/sh',
    `# ${name} (${job}), attempt ${id}: the command as it was run, in this directory instead of /build.`,
    '# There are no walls around it here: it sees this machine. The directories are as the attempt left them,',
    '# but each output of the run before is put aside as NAME.last.',
    'set -u',
    'here=$(cd "$(dirname "$0")" && pwd) || exit 1',
  ]
  for (const [path, entry] of action.inputs) {
    const at = placed(path)
    // Remove the empty mount point that a mounted input left behind, so that the input can be downloaded there.
    if (entry.kind === 'dir') lines.push(`rmdir ${at} 2>/dev/null`)
    if (entry.kind === 'file' && entry.size > 0) lines.push(`[ -s ${at} ] || rm -f ${at}`)
    lines.push(
      entry.kind === 'symlink'
        ? `[ -e ${at} ] || [ -L ${at} ] || { mkdir -p "$(dirname ${at})" && ln -s ${placed(entry.target)} ${at}; } || exit 1`
        : `[ -e ${at} ] || { mkdir -p "$(dirname ${at})" && mesh get ${cidOf(entry.digest, entry.kind === 'dir' ? 'object' : 'raw')} -o ${at}; } || exit 1`,
    )
    if (entry.kind === 'file' && entry.executable) lines.push(`chmod +x ${at}`)
  }
  for (const [, path] of action.outputs) {
    const [at, aside] = [placed(path), placed(`${path}.last`)]
    lines.push(`[ ! -e ${at} ] || { rm -rf ${aside} && mv ${at} ${aside}; } || exit 1`)
  }
  lines.push(`cd ${placed(action.cwd)} || exit 1`)
  const variables = Object.entries(action.env).map(
    ([variable, value]) => `  ${shellQuote(variable)}=${placed(value)} \\`,
  )
  lines.push(
    'exec env -i MESH_RERUN=1 MESH_JOBS="${MESH_JOBS-1}" \\',
    ...variables,
    `  ${action.argv.map(placed).join(' ')}`,
  )
  return `${lines.join('\n')}\n`
}
