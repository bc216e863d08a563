/** Downloads the outputs of a `mesh run` command to where they would be if it had run locally. */
import {
  chmodSync,
  copyFileSync,
  existsSync,
  lstatSync,
  mkdirSync,
  readdirSync,
  readlinkSync,
  realpathSync,
  rmdirSync,
  statSync,
  unlinkSync,
  utimesSync,
  type Stats,
} from 'node:fs'
import { cp, rename } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import type { Clock } from '../../base/clock.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { randomId, type Random } from '../../base/random.ts'
import { formatTruncatedList } from '../../base/units.ts'
import { hashFile } from '../../files/ingest.ts'
import { removeTree } from '../../files/threads/remove-job.ts'
import { lockDirectory } from '../../io/fs/directory-lock.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import type { Modes, RunReport } from './run-modes.ts'
import { materialize, type ReadBlob } from '../../files/materialize.ts'
import { sameEntry, type Entry } from '../../wire/core/tree.ts'
import { readTree } from '../../client/api/read-tree.ts'
import { isPathUnder, statOf } from './run-inputs.ts'
import { removeStoreLink } from '../../client/outputs/store-links.ts'

const IF_THERE = { throwIfNoEntry: false } as const
/** How long another command may take to move its outputs into the same directory. */
const OTHER_WRITER_MS = 10 * 60_000

interface Deps {
  readonly read: ReadBlob
  readonly clock: Clock
  readonly random: Random
  readonly say: (text: string) => void
}

/** The command's outputs, and the inputs that it started with. */
export interface RunFiles {
  readonly made: Entry
  readonly sent?: Entry | undefined
  readonly report?: RunReport | undefined
  readonly sentModes?: Modes | undefined
  /** The result of `identifyOutputs` before the command. */
  readonly identities?: ReadonlyMap<string, string> | undefined
}

const identityOf = ({ ino, size, mtimeMs }: Stats): string => `${ino} ${size} ${mtimeMs}`

/** Records the files and links that the outputs would replace, since not all of them are sent. */
export function identifyOutputs(cwd: string, outputs: readonly string[]): Map<string, string> {
  const identities = new Map<string, string>()
  const visit = (path: string): void => {
    const stat = ifAccessible(() => lstatSync(join(cwd, path)))
    if (stat === undefined) return
    identities.set(path, identityOf(stat))
    if ((outputs.includes(path) ? statOf(cwd, path) : stat)?.isDirectory() !== true) return
    for (const name of ifAccessible(() => readdirSync(join(cwd, path))) ?? [])
      visit(join(path, name))
  }
  for (const path of outputs) visit(path)
  return identities
}

/** Materializes the outputs in a temporary directory, then moves each file into place. `outputs` are relative to `cwd`. Throws MESH0209. */
export async function downloadRunOutputs(
  deps: Deps,
  files: RunFiles,
  { cwd, outputs }: { readonly cwd: string; readonly outputs: readonly string[] },
): Promise<void> {
  // The directory is private, so that no other user opens an output before it has its mode.
  const temporary = join(cwd, temporaryName(deps))
  mkdirSync(temporary, 0o700)
  try {
    const from = join(temporary, 'out')
    await materialize(deps.read, files.made, from)
    using lock = await lockDirectory(deps.clock, cwd, OTHER_WRITER_MS)
    if (lock === undefined)
      throw new MeshError(
        'MESH0209',
        `${cwd}: another mesh command has been writing there for ${OTHER_WRITER_MS / 60_000} min`,
        { hints: ['let that one go on or end it, and run the command again'] },
      )
    using merger = new OutputMerger(deps, files, { from, cwd, outputs })
    await merger.merge('', files.made, files.sent)
    if (merger.hasUnknownModes && files.report !== undefined)
      deps.say(
        'the job could not list all modes with find and stat, so only you may read those outputs',
      )
    if (merger.conflicts.length > 0)
      throw new MeshError(
        'MESH0209',
        `the command has succeeded, but not all outputs are in place:\n  ${merger.conflicts.join('\n  ')}`,
        { hints: ['merge the versions by hand, or run the command again'] },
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
class OutputMerger implements Disposable {
  hasUnknownModes = false
  /** A sentence for each path that is not as the command has left it. */
  readonly conflicts: string[] = []
  readonly #deps: Deps
  readonly #files: RunFiles
  readonly #places: Places
  readonly #madeModes: Modes
  readonly #sentModes: Modes
  /** The paths whose mode the command has set or changed, or which it has touched, and their parents. */
  readonly #withNews = new Set<string>()
  /** The modes that directories get at the end, by absolute path. */
  readonly #lastModes = new Map<string, number>()
  /** All written files get one time, so that none seems older than another that it was made from. */
  readonly #seconds: number

  constructor(deps: Deps, files: RunFiles, places: Places) {
    this.#deps = deps
    this.#files = files
    this.#places = places
    this.#madeModes = files.report?.modes ?? new Map()
    this.#sentModes = files.sentModes ?? new Map()
    // The clock of file systems lags, so a later edit could seem older than a time from ours.
    this.#seconds = statSync(places.from).ctimeMs / 1000
    for (const [path, mode] of this.#madeModes)
      if (mode !== this.#sentModes.get(path) || files.report?.touched.has(path) === true)
        for (let at = path; !this.#withNews.has(at); at = dirname(at)) this.#withNews.add(at)
  }

  [Symbol.dispose](): void {
    const deepestFirst = [...this.#lastModes].toSorted(([a], [b]) => b.length - a.length)
    for (const [directory, mode] of deepestFirst)
      if (existsSync(directory)) chmodSync(directory, mode)
  }

  /**
   * Replaces files, adds to directories, and removes what the command has removed. Skips entries that the command did
   * not change, since the user may have edited them. Follows only directory symlinks on the way to a named output, unless
   * the command replaced the link or it leads into a store.
   */
  async merge(path: string, made: Entry, sent: Entry | undefined): Promise<void> {
    if (sent !== undefined && sameEntry(sent, made) && !this.#withNews.has(path || '.')) return
    try {
      await this.#mergeChanged(path, made, sent)
    } catch (error) {
      if (!hasCode(error, 'EACCES', 'EPERM')) throw error
      this.conflicts.push(`${path} is left alone, since this user may not change it`)
    }
  }

  async #mergeChanged(path: string, made: Entry, sent: Entry | undefined): Promise<void> {
    const { cwd, outputs } = this.#places
    const to = join(cwd, path)
    const isNamed = outputs.some((output) => isPathUnder(output, path))
    const isReplaced = sent?.kind === 'symlink' && outputs.includes(path)
    const isFollowed = isNamed && made.kind === 'dir' && !isReplaced
    if (isFollowed) removeStoreLink(to)
    const there = (isFollowed ? statSync : lstatSync)(to, IF_THERE)
    if (there === undefined) return await this.#place(path)
    if (there.isDirectory() !== (made.kind === 'dir'))
      return await this.#keepBoth(
        path,
        `is ${there.isDirectory() ? 'a directory' : 'no directory'}, unlike the output`,
      )
    if (made.kind !== 'dir') return await this.#replace(path, { made, sent, there })
    const listing = sent?.kind === 'dir' ? await readTree(this.#deps.read, sent) : []
    const before = new Map(listing.map(({ name, entry }) => [name, entry]))
    for (const { name, entry } of await readTree(this.#deps.read, made)) {
      await this.merge(join(path, name), entry, before.get(name))
      before.delete(name)
    }
    if (this.#isOutput(path) && before.size > 0) {
      // The job has had a directory in place of the link, so `rm -r LINK` looks like the removal of its files.
      if (realpathSync(to) === join(realpathSync(cwd), path))
        for (const [name, entry] of before) await this.#removeUnchanged(join(path, name), entry)
      else
        this.#deps.say(
          `a link leads to ${path}, so these stay although the job has removed them: ${formatTruncatedList([...before.keys()])}`,
        )
    }
    const mode = this.#madeModes.get(path)
    if (mode !== undefined && mode !== this.#sentModes.get(path) && sent?.kind === 'dir') {
      chmodSync(to, mode | 0o700)
      this.#lastModes.set(to, mode)
    }
  }

  /** Replaces a file or a link, unless it has changed here too. */
  async #replace(
    path: string,
    { made, sent, there }: { made: Entry; sent: Entry | undefined; there: Stats },
  ): Promise<void> {
    const [from, to] = [join(this.#places.from, path), join(this.#places.cwd, path)]
    const { report, identities } = this.#files
    const mode = this.#madeModes.get(path)
    const isModeKept = mode === undefined || mode === this.#sentModes.get(path)
    if (made.kind === 'file' && sent?.kind === 'file' && made.digest === sent.digest) {
      if (!there.isFile()) return
      if (!isModeKept) chmodSync(to, mode)
      if (report?.touched.has(path) === true) utimesSync(to, this.#seconds, this.#seconds)
      return
    }
    const isUnchanged =
      sent === undefined ? identities?.get(path) === identityOf(there) : await isAsSent(to, sent)
    // Equal contents are a conflict too: two commands may have appended the same line.
    if (!isUnchanged) return await this.#keepBoth(path, 'has changed here while the command ran')
    if (made.kind !== 'file' || !there.isFile()) return await this.#place(path)
    // The command has not seen the mode of a file that was not sent, and so cannot have meant to open it up.
    if (sent === undefined || mode === undefined)
      chmodSync(from, modeOf(there.mode, made.executable) & (mode ?? 0o777))
    else chmodSync(from, isModeKept ? there.mode & 0o7777 : mode)
    if (report?.inPlace.has(path) === true) {
      if ((there.mode & 0o200) === 0) chmodSync(to, there.mode | 0o200)
      copyFileSync(from, to)
    } else {
      if (sent === undefined && there.nlink > 1)
        this.#deps.say(`${path} was not sent, so its other hard links keep the old contents`)
      this.#makeWritable(dirname(to))
      await move(this.#deps, from, to)
    }
    utimesSync(to, this.#seconds, this.#seconds)
  }

  async #keepBoth(path: string, why: string): Promise<void> {
    const beside = `${path}${temporaryName(this.#deps)}`
    await this.#place(path, beside)
    this.conflicts.push(`${path} ${why}; it is left alone, and the command's version is ${beside}`)
  }

  /** The command may write to the files of a read-only directory, but a rename needs more. */
  #makeWritable(directory: string): void {
    const { mode } = statSync(directory)
    if ((mode & 0o200) !== 0) return
    chmodSync(directory, mode | 0o200)
    this.#lastModes.set(directory, mode & 0o7777)
  }

  #isOutput(path: string): boolean {
    return this.#places.outputs.some((output) => isPathUnder(path, output))
  }

  /** Moves a new file or directory into place, with its modes. */
  async #place(path: string, target = path): Promise<void> {
    const [from, to] = [join(this.#places.from, path), join(this.#places.cwd, target)]
    this.#makeWritable(dirname(to))
    const mode = this.#setModesBelow(path)
    // The rename of a directory writes to it.
    const isLate = mode !== undefined && (mode & 0o200) === 0
    if (mode !== undefined) chmodSync(from, mode | 0o200)
    await move(this.#deps, from, to)
    if (isLate) chmodSync(to, mode)
  }

  /** Also dates the files. Returns the mode for the path itself; undefined for a symlink, and for the parent of an output. */
  #setModesBelow(path: string): number | undefined {
    const from = join(this.#places.from, path)
    const stat = lstatSync(from)
    for (const name of stat.isDirectory() ? readdirSync(from) : []) {
      const mode = this.#setModesBelow(join(path, name))
      if (mode !== undefined) chmodSync(join(from, name), mode)
    }
    if (stat.isFile()) utimesSync(from, this.#seconds, this.#seconds)
    if (stat.isSymbolicLink() || !this.#isOutput(path)) return undefined
    const mode = this.#madeModes.get(path)
    this.hasUnknownModes ||= mode === undefined
    // A directory inherits the setgid bit of the working directory, which the job has not seen.
    return (mode ?? stat.mode & 0o700) | (stat.mode & 0o2000)
  }

  /** Removes an input that the command has removed, except for what the user has changed or added since. */
  async #removeUnchanged(path: string, sent: Entry): Promise<void> {
    const to = join(this.#places.cwd, path)
    const there = lstatSync(to, IF_THERE)
    if (there === undefined) return
    if (sent.kind === 'dir' && there.isDirectory()) {
      for (const { name, entry } of await readTree(this.#deps.read, sent))
        await this.#removeUnchanged(join(path, name), entry)
      if (readdirSync(to).length > 0) return
      this.#makeWritable(dirname(to))
      rmdirSync(to)
    } else if (await isAsSent(to, sent)) {
      this.#makeWritable(dirname(to))
      unlinkSync(to)
    } else
      this.conflicts.push(
        `${path} has changed here while the command ran; it stays, although the command has removed it`,
      )
  }
}

/** Whether a file or a link still has the contents that the job got. */
async function isAsSent(to: string, sent: Entry): Promise<boolean> {
  const there = lstatSync(to)
  if (sent.kind === 'symlink') return there.isSymbolicLink() && readlinkSync(to) === sent.target
  if (sent.kind !== 'file' || !there.isFile() || there.size !== sent.size) return false
  try {
    return (await hashFile(to)).ref.digest === sent.digest
  } catch (error) {
    // Another program is writing to it.
    if (error instanceof MeshError) return false
    throw error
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
      await cp(from, near, { recursive: true, verbatimSymlinks: true, preserveTimestamps: true })
      await rename(near, to)
    } finally {
      await removeTree(near)
    }
  }
}
