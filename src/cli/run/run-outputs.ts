/** Downloads the outputs of a `mesh run` command to where they would be if it had run locally. */
import { chmodSync, lstatSync, statSync } from 'node:fs'
import { cp, rename, rm } from 'node:fs/promises'
import { basename, dirname, join } from 'node:path'
import { hasCode, MeshError } from '../../base/errors.ts'
import { randomId, type Random } from '../../base/random.ts'
import { materialize, type ReadBlob } from '../../files/materialize.ts'
import { sameEntry, type Entry } from '../../wire/core/tree.ts'
import { readTree } from '../../client/api/read-tree.ts'
import { isPathUnder } from './run-inputs.ts'
import { removeStoreLink } from '../../client/outputs/store-links.ts'

const IF_THERE = { throwIfNoEntry: false } as const

interface Deps {
  readonly read: ReadBlob
  readonly random: Random
  readonly say: (text: string) => void
}

/** One path to merge into the working directory. */
interface Place {
  /** The file or directory as the command left it, already downloaded to `from`. */
  readonly made: Entry
  readonly from: string
  /** The entry that was uploaded as input, if any. */
  readonly sent: Entry | undefined
  readonly to: string
}

/** Materializes the outputs in a temporary directory, then moves each file into place. `outputs` are relative to `cwd`. Throws MESH0209. */
export async function downloadRunOutputs(
  deps: Deps,
  { made, sent }: Pick<Place, 'made' | 'sent'>,
  { cwd, outputs }: { readonly cwd: string; readonly outputs: readonly string[] },
): Promise<void> {
  const from = join(cwd, temporaryName(deps))
  const named = outputs.map((path) => join(cwd, path))
  try {
    await materialize(deps.read, made, from)
    await merge(deps, named, { made, from, sent, to: cwd })
  } finally {
    await rm(from, { recursive: true, force: true })
  }
}

const temporaryName = ({ random }: Deps): string => `.${randomId(random, 'mesh')}`

/**
 * Merges an output into the working directory: replaces files, adds to directories, and removes nothing. Skips entries
 * that the command did not change, since the user may have edited them. Follows only directory symlinks on the way to a
 * named output, unless the command replaced the link or it leads into a store.
 */
async function merge(deps: Deps, named: readonly string[], place: Place): Promise<void> {
  const { made, from, sent, to } = place
  const isNamed = named.some((path) => isPathUnder(path, to))
  if (sent !== undefined && sameEntry(sent, made)) {
    if (!isNamed) return
    if (made.kind === 'symlink')
      deps.say(
        `${basename(to)} is a link, as before: what it leads to comes back only with a -o of its own`,
      )
  }
  const isReplaced = sent?.kind === 'symlink' && named.includes(to)
  const isFollowed = isNamed && made.kind === 'dir' && !isReplaced
  if (isFollowed) removeStoreLink(to)
  const there = (isFollowed ? statSync : lstatSync)(to, IF_THERE)
  if (there === undefined) return await move(deps, from, to)
  if (there.isDirectory() !== (made.kind === 'dir'))
    throw new MeshError(
      'MESH0209',
      `${to} is ${there.isDirectory() ? 'a directory' : 'no directory'}, the output is not; it is left alone`,
    )
  if (made.kind === 'file' && there.isFile()) chmodSync(from, modeOf(there.mode, made.executable))
  if (made.kind !== 'dir') return await move(deps, from, to)
  const listing = sent?.kind === 'dir' ? await readTree(deps.read, sent) : []
  const before = new Map(listing.map(({ name, entry }) => [name, entry]))
  for (const { name, entry } of await readTree(deps.read, made))
    await merge(deps, named, {
      made: entry,
      from: join(from, name),
      sent: before.get(name),
      to: join(to, name),
    })
}

/** Keeps the read and write permissions, and makes a program executable wherever it is readable. */
const modeOf = (mode: number, isProgram: boolean): number =>
  (mode & 0o666) | (isProgram ? (mode & 0o444) >> 2 : 0)

/** Moves a path atomically. Across file systems, copies to a temporary name first. */
async function move(deps: Deps, from: string, to: string): Promise<void> {
  try {
    await rename(from, to)
  } catch (error) {
    if (!hasCode(error, 'EXDEV')) throw error
    const near = join(dirname(to), temporaryName(deps))
    try {
      await cp(from, near, { recursive: true, verbatimSymlinks: true })
      await rename(near, to)
    } finally {
      await rm(near, { recursive: true, force: true })
    }
  }
}
