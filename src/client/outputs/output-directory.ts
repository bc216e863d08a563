/**
 * The output directory of `mesh submit -o`. It replaces or removes what an earlier submit wrote there, which a marker file lists,
 * and refuses to overwrite anything else.
 */
import { constants, lstatSync, statSync } from 'node:fs'
import { access, readFile, realpath, rename, rm, writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import * as z from 'zod'
import type { Clock } from '../../base/clock.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { lockDirectory } from '../../io/fs/directory-lock.ts'
import { makeDirectories } from '../../io/fs/make-directories.ts'
import { randomId, type Random } from '../../base/random.ts'
import { hashingSink, ingest } from '../../files/ingest.ts'
import { materialize, type ReadBlob } from '../../files/materialize.ts'
import { DerivationName, OutputName } from '../../wire/core/names.ts'
import { EntryJson, sameEntry, type Entry } from '../../wire/core/tree.ts'
import { isFinishedInStore, isStoreLink, removeStoreLink } from './store-links.ts'
import { tryParseJson } from '../../base/json.ts'

export const OUTPUT_MANIFEST_FILE = '.mesh-outputs.json'
const MARKER_BYTES_MAX = 64 * 1024 * 1024
/** How long another submit may take to write its outputs into the same directory. */
const OTHER_WRITER_MS = 10 * 60_000
/** Schema of `.mesh-outputs.json`: the content written under each output name; during a write, both old and new. */
const Marker = z.object({
  v: z.literal(1),
  outputs: z.record(z.string(), z.array(EntryJson).max(2)),
})
type Written = Map<string, Entry[]>

export interface NamedOutput {
  readonly name: string
  readonly entry: Entry
}

/** Returns an output's file name: `DERIVATION` for `out`, otherwise `DERIVATION.OUTPUT`. */
export const outputFileName = (derivation: string, output: string): string =>
  output === 'out' ? derivation : `${derivation}.${output}`

/** Assigns a file name to each output. Throws MESH0210 for a name that could escape the directory. */
export function namedOutputsOf(
  outputs: Readonly<Record<string, Readonly<Record<string, Entry>>>>,
): NamedOutput[] {
  return Object.entries(outputs).flatMap(([derivation, made]) =>
    Object.entries(made).map(([output, entry]) => {
      if (!DerivationName.safeParse(derivation).success || !OutputName.safeParse(output).success)
        throw new MeshError(
          'MESH0210',
          `the daemon names an output ${JSON.stringify(`${derivation}.${output}`)}`,
        )
      return { name: outputFileName(derivation, output), entry }
    }),
  )
}

/** Throws MESH0209 if the directory cannot be created or written. Cheap enough to call before the build. */
export async function checkWritable(directory: string): Promise<void> {
  // Find the nearest existing ancestor, in which missing directories would be created.
  let at = directory
  while (!exists(at) && dirname(at) !== at) at = dirname(at)
  const reason = await whyNotWritable(at)
  if (reason === undefined) return
  throw new MeshError('MESH0209', `${directory}: no output can be written there: ${at} ${reason}`, {
    where: directory,
    hints: ['choose another place with -o'],
  })
}

/** Like `checkWritable`, for a directory that takes the place of a link into a store. */
export const checkReplaceable = (directory: string): Promise<void> =>
  checkWritable(isStoreLink(directory) ? dirname(directory) : directory)

/** /proc and /sys look writable to root but cannot hold outputs. */
const OF_THE_KERNEL = /^\/(?:proc|sys)(?:\/|$)/

async function whyNotWritable(path: string): Promise<string | undefined> {
  if (!statSync(path, { throwIfNoEntry: false })?.isDirectory()) return 'is not a directory'
  if (isFinishedInStore(path)) return 'leads into the store of Nix or Guix'
  try {
    await access(path, constants.W_OK | constants.X_OK)
    return OF_THE_KERNEL.test(await realpath(path)) ? 'takes no files of users' : undefined
  } catch (error) {
    if (hasCode(error, 'EROFS')) return 'is on a read-only file system'
    if (hasCode(error, 'EACCES', 'EPERM')) return 'may not be written by this user'
    throw error
  }
}

/** Throws MESH0209 if any of `names` exists but was not written by `mesh submit`. Called before the build. */
export async function checkOutputDirectory(
  directory: string,
  names: readonly string[],
): Promise<void> {
  await checkReplaceable(directory)
  if (isStoreLink(directory)) return
  // Check the files before reading the marker, because a concurrent submit writes the marker first.
  const taken = names.filter((name) => exists(join(directory, name)))
  const written = await readMarker(directory)
  const foreign = taken.find((name) => !written.has(name))
  if (foreign !== undefined)
    throw refused(join(directory, foreign), 'was not written by mesh submit')
}

interface OutputWriterDeps {
  /** Called when the blobs of an output are no longer needed. Must not reject. */
  readonly onRead?: (name: string) => Promise<void>
  readonly clock: Clock
  readonly read: ReadBlob
  readonly random: Random
  /** Decides whether to go on without an output whose download has failed. It then counts as unbuilt. */
  readonly skips?: (name: string, error: unknown) => boolean
}

/**
 * Materializes the outputs under temporary names and renames them into place, skipping unchanged outputs. After a crash
 * at any point, the next submit can still replace the files. A lock serializes concurrent submits.
 *
 * Removes the earlier versions of the outputs `unbuilt`, unless the user has changed them, and returns their names.
 */
export async function writeOutputDirectory(
  { clock, read, random, skips, onRead }: OutputWriterDeps,
  directory: string,
  places: readonly NamedOutput[],
  unbuilt: readonly string[] = [],
): Promise<string[]> {
  removeStoreLink(directory)
  await makeDirectories(directory)
  using lock = await lockDirectory(clock, directory, OTHER_WRITER_MS)
  if (lock === undefined)
    throw new MeshError(
      'MESH0209',
      `${directory}: another mesh submit has been writing there for ${OTHER_WRITER_MS / 60_000} min`,
      {
        where: directory,
        hints: ['let that one go on or end it, or choose another place with -o'],
      },
    )
  const temporary = (): string => join(directory, `.${randomId(random, 'mesh')}`)
  const written = await readMarker(directory)
  const swaps: {
    readonly path: string
    readonly beside: string
    readonly name: string
    readonly entry: Entry
  }[] = []
  const absent = [...unbuilt]
  try {
    for (const { name, entry } of places) {
      const path = join(directory, name)
      const before = await readPlace(path, written.get(name))
      if (before !== undefined && sameEntry(before, entry)) {
        await onRead?.(name)
        continue
      }
      const beside = temporary()
      try {
        await materialize(read, entry, beside)
      } catch (error) {
        if (skips?.(name, error) !== true) throw error
        absent.push(name)
        continue
      }
      swaps.push({ path, beside, name, entry })
      await onRead?.(name)
      written.set(name, before === undefined ? [entry] : [before, entry])
    }
    const removed: string[] = []
    for (const name of absent) {
      const path = join(directory, name)
      if (!(await isAsWritten(path, written.get(name)))) continue
      const aside = temporary()
      await rename(path, aside)
      await rm(aside, { recursive: true, force: true })
      written.delete(name)
      removed.push(name)
    }
    if (swaps.length + removed.length === 0) return removed
    await writeMarker(directory, written, temporary())
    for (const { path, beside, name, entry } of swaps) {
      if (exists(path)) {
        const aside = temporary()
        await rename(path, aside)
        await rename(beside, path)
        await rm(aside, { recursive: true, force: true })
      } else await rename(beside, path)
      written.set(name, [entry])
    }
    await writeMarker(directory, written, temporary())
    return removed
  } catch (error) {
    for (const { beside } of swaps) await rm(beside, { recursive: true, force: true })
    throw error
  }
}

/** Returns the names of the outputs that earlier requests have left in the directory beside `current`. */
export async function findStaleOutputs(
  directory: string,
  current: readonly NamedOutput[],
): Promise<string[]> {
  if (isStoreLink(directory)) return []
  const written = await readMarker(directory)
  for (const { name } of current) written.delete(name)
  return [...written.keys()].filter((name) => exists(join(directory, name)))
}

async function isAsWritten(path: string, before: readonly Entry[] | undefined): Promise<boolean> {
  try {
    return (await readPlace(path, before)) !== undefined
  } catch (error) {
    // A file that cannot be hashed, such as a socket or an unreadable one, is the user's too.
    if (error instanceof MeshError || hasCode(error, 'EACCES')) return false
    throw error
  }
}

/** Hashes the existing output at `path`, if any. Throws MESH0209 if it was modified or not written by a submit. */
async function readPlace(
  path: string,
  before: readonly Entry[] | undefined,
): Promise<Entry | undefined> {
  if (!exists(path)) return undefined
  if (before === undefined) throw refused(path, 'was not written by mesh submit')
  const found = await ingest(
    hashingSink(() => undefined),
    path,
  )
  if (!before.some((entry) => sameEntry(found, entry)))
    throw refused(path, 'was changed since mesh submit wrote it')
  return found
}

async function readMarker(directory: string): Promise<Written> {
  const path = join(directory, OUTPUT_MANIFEST_FILE)
  let bytes: Buffer
  try {
    bytes = await readFile(path)
  } catch (error) {
    if (hasCode(error, 'ENOENT')) return new Map()
    if (hasCode(error, 'ENOTDIR')) throw refused(directory, 'is not a directory')
    throw error
  }
  const parsed =
    bytes.byteLength > MARKER_BYTES_MAX ? undefined : Marker.safeParse(tryParseJson(bytes))
  if (!parsed?.success) throw refused(path, 'is not what mesh submit writes there')
  return new Map(Object.entries(parsed.data.outputs))
}

async function writeMarker(directory: string, outputs: Written, beside: string): Promise<void> {
  const marker: z.infer<typeof Marker> = { v: 1, outputs: Object.fromEntries(outputs) }
  try {
    await writeFile(beside, `${JSON.stringify(marker, null, 2)}\n`, { flag: 'wx', flush: true })
    await rename(beside, join(directory, OUTPUT_MANIFEST_FILE))
  } catch (error) {
    await rm(beside, { force: true })
    throw error
  }
}

function exists(path: string): boolean {
  try {
    return lstatSync(path, { throwIfNoEntry: false }) !== undefined
  } catch (error) {
    // A parent path component is a file.
    if (hasCode(error, 'ENOTDIR')) return false
    throw error
  }
}

const refused = (path: string, reason: string): MeshError =>
  new MeshError('MESH0209', `${path}: ${reason}; it is left alone`, {
    where: path,
    hints: ['choose another directory with -o, or remove it yourself'],
  })
