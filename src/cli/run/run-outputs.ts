/** Downloads the outputs of a `mesh run` command to where they would be if it had run locally. */
import {
  chmodSync,
  lstatSync,
  mkdirSync,
  readdirSync,
  readlinkSync,
  realpathSync,
  rmdirSync,
  statSync,
  unlinkSync,
} from 'node:fs'
import { cp, rename } from 'node:fs/promises'
import { basename, dirname, join } from 'node:path'
import { hasCode, MeshError } from '../../base/errors.ts'
import { randomId, type Random } from '../../base/random.ts'
import { formatTruncatedList } from '../../base/units.ts'
import { hashFile } from '../../files/ingest.ts'
import { removeTree } from '../../files/threads/remove-job.ts'
import type { Modes } from './run-modes.ts'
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

/** The command's outputs, and the inputs that it started with. */
export interface RunFiles {
  readonly made: Entry
  readonly sent?: Entry | undefined
  readonly madeModes?: Modes | undefined
  readonly sentModes?: Modes | undefined
}

/** Materializes the outputs in a temporary directory, then moves each file into place. `outputs` are relative to `cwd`. Throws MESH0209. */
export async function downloadRunOutputs(
  deps: Deps,
  files: RunFiles,
  { cwd, outputs }: { readonly cwd: string; readonly outputs: readonly string[] },
): Promise<void> {
  // Nobody else may open a file before it has its mode.
  const temporary = join(cwd, temporaryName(deps))
  mkdirSync(temporary, 0o700)
  try {
    const from = join(temporary, 'out')
    await materialize(deps.read, files.made, from)
    const merger = new OutputMerger(deps, files, { from, cwd, outputs })
    await merger.merge('', files.made, files.sent)
    if (merger.hasUnknownModes && files.madeModes !== undefined)
      deps.say(
        'the job could not list all modes with find and stat, so only you may read those outputs',
      )
  } finally {
    await removeTree(temporary)
  }
}

const temporaryName = ({ random }: Deps): string => `.${randomId(random, 'mesh')}`

interface Places {
  /** The directory with the downloaded outputs. */
  readonly from: string
  readonly cwd: string
  readonly outputs: readonly string[]
}

/** Its paths are relative to the working directory. */
class OutputMerger {
  hasUnknownModes = false
  readonly #deps: Deps
  readonly #places: Places
  readonly #madeModes: Modes
  readonly #sentModes: Modes
  /** The paths whose mode the command has set or changed, and their parents. */
  readonly #withNewModes = new Set<string>()

  constructor(
    deps: Deps,
    { madeModes = new Map(), sentModes = new Map() }: RunFiles,
    places: Places,
  ) {
    this.#deps = deps
    this.#places = places
    this.#madeModes = madeModes
    this.#sentModes = sentModes
    for (const [path, mode] of madeModes)
      if (mode !== sentModes.get(path))
        for (let at = path; at !== dirname(at); at = dirname(at)) this.#withNewModes.add(at)
  }

  /**
   * Replaces files, adds to directories, and removes what the command has removed. Skips entries that the command did
   * not change, since the user may have edited them. Follows only directory symlinks on the way to a named output, unless
   * the command replaced the link or it leads into a store.
   */
  async merge(path: string, made: Entry, sent: Entry | undefined): Promise<void> {
    const { cwd, outputs } = this.#places
    const [from, to] = [join(this.#places.from, path), join(cwd, path)]
    const isNamed = outputs.some((output) => isPathUnder(output, path))
    if (sent !== undefined && sameEntry(sent, made)) {
      if (!isNamed && !this.#withNewModes.has(path)) return
      if (made.kind === 'symlink')
        this.#deps.say(
          `${basename(to)} is a link, as before: what it leads to comes back only with a -o of its own`,
        )
    }
    const isReplaced = sent?.kind === 'symlink' && outputs.includes(path)
    const isFollowed = isNamed && made.kind === 'dir' && !isReplaced
    if (isFollowed) removeStoreLink(to)
    const there = (isFollowed ? statSync : lstatSync)(to, IF_THERE)
    if (there === undefined) return await this.#place(path)
    if (there.isDirectory() !== (made.kind === 'dir'))
      throw new MeshError(
        'MESH0209',
        `${to} is ${there.isDirectory() ? 'a directory' : 'no directory'}, the output is not; it is left alone`,
      )
    const mode = this.#madeModes.get(path)
    const isModeKept = mode === undefined || mode === this.#sentModes.get(path)
    if (made.kind === 'file' && there.isFile()) {
      const before = modeOf(there.mode, made.executable)
      // The command has not seen the mode of a file that was not sent, and so cannot have meant to open it up.
      if (sent === undefined || mode === undefined) chmodSync(from, before & (mode ?? 0o777))
      else chmodSync(from, isModeKept ? there.mode & 0o7777 : mode)
      return await move(this.#deps, from, to)
    }
    if (made.kind !== 'dir') return await this.#place(path)
    const listing = sent?.kind === 'dir' ? await readTree(this.#deps.read, sent) : []
    const before = new Map(listing.map(({ name, entry }) => [name, entry]))
    for (const { name, entry } of await readTree(this.#deps.read, made)) {
      await this.merge(join(path, name), entry, before.get(name))
      before.delete(name)
    }
    if (this.#isOutput(path) && before.size > 0) {
      // The job has had a directory in place of the link, so `rm -r LINK` looks like the removal of its files.
      if (realpathSync(to) === join(realpathSync(cwd), path))
        for (const [name, entry] of before) await this.#removeUnchanged(join(to, name), entry)
      else
        this.#deps.say(
          `a link leads to ${path}, so these stay although the job has removed them: ${formatTruncatedList([...before.keys()])}`,
        )
    }
    if (!isModeKept && sent?.kind === 'dir') chmodSync(to, mode)
  }

  #isOutput(path: string): boolean {
    return this.#places.outputs.some((output) => isPathUnder(path, output))
  }

  /** Moves a new file or directory into place, with its modes. */
  async #place(path: string): Promise<void> {
    const [from, to] = [join(this.#places.from, path), join(this.#places.cwd, path)]
    const mode = this.#setModesBelow(path)
    // The rename of a directory writes to it.
    const isLate = mode !== undefined && (mode & 0o200) === 0
    if (mode !== undefined) chmodSync(from, mode | 0o200)
    await move(this.#deps, from, to)
    if (isLate) chmodSync(to, mode)
  }

  /** Returns the mode for the path itself; undefined for a symlink, and for the parent of an output. */
  #setModesBelow(path: string): number | undefined {
    const from = join(this.#places.from, path)
    const stat = lstatSync(from)
    for (const name of stat.isDirectory() ? readdirSync(from) : []) {
      const mode = this.#setModesBelow(join(path, name))
      if (mode !== undefined) chmodSync(join(from, name), mode)
    }
    if (stat.isSymbolicLink() || !this.#isOutput(path)) return undefined
    const mode = this.#madeModes.get(path)
    this.hasUnknownModes ||= mode === undefined
    // A directory inherits the setgid bit of the working directory, which the job has not seen.
    return (mode ?? stat.mode & 0o700) | (stat.mode & 0o2000)
  }

  /** Removes an input that the command has removed, except for what the user has changed or added since. */
  async #removeUnchanged(to: string, sent: Entry): Promise<void> {
    const there = lstatSync(to, IF_THERE)
    if (sent.kind === 'dir' && there?.isDirectory() === true) {
      for (const { name, entry } of await readTree(this.#deps.read, sent))
        await this.#removeUnchanged(join(to, name), entry)
      if (readdirSync(to).length === 0) rmdirSync(to)
    } else if (sent.kind === 'symlink' && there?.isSymbolicLink() === true) {
      if (readlinkSync(to) === sent.target) unlinkSync(to)
    } else if (sent.kind === 'file' && there?.isFile() === true)
      if ((await hashFile(to)).ref.digest === sent.digest) unlinkSync(to)
  }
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
      await removeTree(near)
    }
  }
}
