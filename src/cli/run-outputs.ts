/** Puts what a command of `mesh run` has made to where it would be if the command had run here. */
import { lstatSync, readdirSync, statSync } from 'node:fs'
import { cp, rename, rm } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { hasCode, MeshError } from '../base/errors.ts'
import { randomId, type Random } from '../base/random.ts'
import { layOut, type ReadBlob } from '../files/lay-out.ts'
import { makeDirectories } from '../files/make-directories.ts'
import type { Entry } from '../wire/tree.ts'
import { isBelow } from './run-inputs.ts'

interface Deps {
  readonly read: ReadBlob
  readonly random: Random
}

interface Places {
  readonly cwd: string
  /** Relative to it. */
  readonly outputs: readonly string[]
}

/** Lays the outputs out in a directory beside, then moves each file to its place. Throws MESH0209. */
export async function bringBack(deps: Deps, entry: Entry, { cwd, outputs }: Places): Promise<void> {
  const beside = join(cwd, temporaryName(deps))
  const named = outputs.map((path) => join(cwd, path))
  try {
    await layOut(deps.read, entry, beside)
    await merge(deps, named, beside, cwd)
  } finally {
    await rm(beside, { recursive: true, force: true })
  }
}

const temporaryName = ({ random }: Deps): string => `.${randomId(random, 'mesh')}`

/** As the command would have written them: files are replaced, directories filled. Only links that the user has named, on the way to an output, are followed. */
async function merge(
  deps: Deps,
  named: readonly string[],
  from: string,
  to: string,
): Promise<void> {
  for (const entry of readdirSync(from, { withFileTypes: true })) {
    const target = join(to, entry.name)
    const isFollowed = entry.isDirectory() && named.some((path) => isBelow(path, target))
    const there = (isFollowed ? statSync : lstatSync)(target, { throwIfNoEntry: false })
    if (entry.isDirectory() && there?.isDirectory()) {
      await merge(deps, named, join(from, entry.name), target)
      continue
    }
    if (there?.isDirectory() || (entry.isDirectory() && there !== undefined))
      throw new MeshError(
        'MESH0209',
        `${target} is ${there.isDirectory() ? 'a directory' : 'no directory'}, the output is not; it is left alone`,
      )
    await makeDirectories(dirname(target))
    await move(deps, join(from, entry.name), target)
  }
}

/** Also into a directory that is a mount, where a file that is half copied never has the name of the output. */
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
