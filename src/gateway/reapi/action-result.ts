/** Converts an action's outputs to a Remote Execution API `ActionResult`. */
import { EMPTY_DIGEST, refOfBytes, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { entryIn, type Entry, type Tree } from '../../wire/core/tree.ts'
import { encode, set } from '../grpc/protobuf.ts'
import { OUTPUT_STREAM_FILES, INPUT_ROOT_PATH } from './action-script.ts'
import { checkAscii, textsOf } from './ascii-only.ts'
import type { DirEntry, InputRootConverter } from './input-roots.ts'
import { digestMessage } from './messages.ts'
import type { EncodedActionResult } from './local-result-cache.ts'
import { outputGroupsOf, outputSegmentsOf } from './working-tree.ts'
import * as proto from './fields.ts'

/** Stdout and stderr up to this size are inlined in the result. */
const INLINE_BYTES_MAX = 64 * 1024

export interface FinishedAction {
  readonly exitCode: number
  /** The output directory of the action script; undefined if it was lost. */
  readonly left: DirEntry | undefined
  /** The action's working tree, if it was killed before its outputs were collected. */
  readonly work?: Entry | undefined
  /** The end of the build log, sent as stderr if the output directory was lost. */
  readonly logTail?: string
  /** The encoded `ExecutedActionMetadata` message. */
  readonly metadata: Uint8Array
}

/**
 * The outputs that an action declares. Before API version 2.1 they are typed as files or directories (`isTyped`), and
 * so are the symlinks in the result.
 */
export interface DeclaredOutputs {
  /** The working directory, to which the output paths are relative. */
  readonly directory: string
  readonly outputs: readonly string[]
  readonly isTyped: boolean
  /** Whether a result with any other name or link target is refused. */
  readonly isAsciiOnly: boolean
  /** Whether all output files are reported as executable, regardless of their modes. */
  readonly arePrograms: boolean
  /** Whether each output directory is stored as a separate blob, in addition to the `Tree`. */
  readonly hasDirectoryBlobs: boolean
  readonly inputs: DirEntry
}

export class ActionResultBuilder {
  readonly #store: BlobStore
  readonly #roots: InputRootConverter
  /** Listings of synthetic directories that are not in the store. */
  readonly #made = new WeakMap<DirEntry, Tree>()

  constructor(store: BlobStore, roots: InputRootConverter) {
    this.#store = store
    this.#roots = roots
  }

  /** Builds the `ActionResult`. The listings and small files of the script's output must be in the store. */
  async resultOf(
    wanted: DeclaredOutputs,
    { exitCode, left, work, logTail = '', metadata }: FinishedAction,
  ): Promise<EncodedActionResult> {
    const refs: BlobRef[] = []
    const { isAsciiOnly } = wanted
    const found = left === undefined ? [] : await this.#listing(left)
    const kept = await this.#keptOutputs(found, wanted)
    const top = work ?? this.#unpacked(kept)
    const find = this.#finderIn(top)
    const roots = [top, wanted.inputs]
    const files: Uint8Array[] = []
    const directories: Uint8Array[] = []
    const links: Uint8Array[] = []
    const fileLinks: Uint8Array[] = []
    const directoryLinks: Uint8Array[] = []
    for (const path of wanted.outputs) {
      const segments = outputSegmentsOf(path, wanted.directory)
      const entry = await this.#led(kept.get(segments.join('/')) ?? (await find(segments)), roots)
      if (entry?.kind === 'file') {
        const executable = entry.executable || wanted.arePrograms
        files.push(fileOf(path, { ...entry, executable }))
        refs.push(entry)
      }
      if (entry?.kind === 'dir')
        directories.push(await this.#directoryOf(path, entry, { refs, roots, isAsciiOnly }, wanted))
      if (entry?.kind !== 'symlink') continue
      if (isAsciiOnly) checkAscii([entry.target])
      const link = encode(
        set(proto.OUTPUT_SYMLINK.path, path),
        set(proto.OUTPUT_SYMLINK.target, entry.target),
      )
      const to = [...segments.slice(0, -1), ...entry.target.split('/')]
      const isToDirectory = (await this.#follow(roots, resolved(to), LINKS_MAX))?.kind === 'dir'
      if (!wanted.isTyped) links.push(link)
      else if (isToDirectory) directoryLinks.push(link)
      else fileLinks.push(link)
    }
    const [stdout, stderr] = await Promise.all([
      this.#printed(entryIn(found, OUTPUT_STREAM_FILES.stdout), refs),
      this.#printed(entryIn(found, OUTPUT_STREAM_FILES.stderr), refs),
    ])
    const bytes = encode(
      set(proto.ACTION_RESULT.outputFiles, files),
      set(proto.ACTION_RESULT.outputDirectories, directories),
      set(proto.ACTION_RESULT.outputSymlinks, links),
      set(proto.ACTION_RESULT.outputFileSymlinks, fileLinks),
      set(proto.ACTION_RESULT.outputDirectorySymlinks, directoryLinks),
      set(proto.ACTION_RESULT.exitCode, exitCode),
      set(proto.ACTION_RESULT.stdoutRaw, stdout.raw),
      set(proto.ACTION_RESULT.stdoutDigest, stdout.digest),
      set(proto.ACTION_RESULT.stderrRaw, left === undefined ? Buffer.from(logTail) : stderr.raw),
      set(proto.ACTION_RESULT.stderrDigest, stderr.digest),
      set(proto.ACTION_RESULT.executionMetadata, metadata),
    )
    return { bytes, refs }
  }

  /** The outputs that the script has kept, by their paths in the input root, outer ones first. */
  async #keptOutputs(
    found: Tree,
    { outputs, directory }: DeclaredOutputs,
  ): Promise<Map<string, Entry>> {
    const all: [string, Entry][] = []
    const places = byName(found)
    for (const [at, { paths }] of outputGroupsOf(outputs, directory).entries()) {
      const place = places.get(String(at))
      if (place?.kind !== 'dir') continue
      const listing = byName(await this.#listing(place))
      for (const path of paths) {
        const entry = path === '' ? place : listing.get(path.slice(path.lastIndexOf('/') + 1))
        if (entry !== undefined) all.push([outputSegmentsOf(path, directory).join('/'), entry])
      }
    }
    return new Map(all.toSorted(([a], [b]) => a.length - b.length))
  }

  /** Reassembles the outputs at their paths in the input root, to resolve symlinks between them. */
  #unpacked(kept: ReadonlyMap<string, Entry>): Entry {
    const top: Directory = new Map()
    for (const [output, entry] of kept) {
      const path = resolved(output.split('/'))
      const name = path.pop()
      if (name === undefined) return entry
      directoryAt(top, path)?.set(name, entry)
    }
    return this.#packed(top)
  }

  #packed(directory: Directory): DirEntry {
    const entry: DirEntry = { kind: 'dir', digest: EMPTY_DIGEST, size: 0 }
    const listing = [...directory].map(([name, one]) => ({
      name,
      entry: one instanceof Map ? this.#packed(one) : one,
    }))
    this.#made.set(entry, listing)
    return entry
  }

  async #listing(entry: DirEntry): Promise<Tree> {
    return this.#made.get(entry) ?? (await this.#roots.listing(entry))
  }

  /** Returns a lookup of paths that follows no symlinks, and reads each directory once. */
  #finderIn(top: Entry): (segments: readonly string[]) => Promise<Entry | undefined> {
    const listings = new Map<Entry, Map<string, Entry>>()
    return async (segments) => {
      let entry: Entry | undefined = top
      for (const segment of segments) {
        if (entry?.kind !== 'dir') return undefined
        if (!listings.has(entry)) listings.set(entry, byName(await this.#listing(entry)))
        entry = listings.get(entry)?.get(segment)
      }
      return entry
    }
  }

  /** Replaces an absolute symlink into the sandbox's input root by its target, since the client has no such path. */
  async #led(entry: Entry | undefined, roots: Roots): Promise<Entry | undefined> {
    const path = entry?.kind === 'symlink' ? placeIn(entry.target) : undefined
    return path === undefined ? entry : ((await this.#follow(roots, path, LINKS_MAX)) ?? entry)
  }

  /** Resolves a path, following symlinks, in the first of the root directories that contains it. */
  async #follow(
    roots: Roots,
    path: readonly string[],
    linksLeft: number,
  ): Promise<Entry | undefined> {
    for (const root of roots) {
      let entry = root
      let at = 0
      while (entry?.kind === 'dir' && at < path.length)
        entry = entryIn(await this.#listing(entry), path[at++] ?? '')
      if (entry?.kind === 'symlink') {
        const { target } = entry
        const isOutside = target.startsWith('/') && placeIn(target) === undefined
        if (isOutside || linksLeft === 0) return undefined
        const to = placeIn(target) ?? [...path.slice(0, at - 1), ...target.split('/')]
        return this.#follow(roots, resolved([...to, ...path.slice(at)]), linksLeft - 1)
      }
      if (entry !== undefined && at === path.length) return entry
    }
    return undefined
  }

  async #printed(
    entry: Entry | undefined,
    refs: BlobRef[],
  ): Promise<{ readonly raw: Uint8Array; readonly digest: Uint8Array | undefined }> {
    const nothing = { raw: new Uint8Array(), digest: undefined }
    if (entry?.kind !== 'file' || entry.digest === EMPTY_DIGEST) return nothing
    const raw =
      entry.size > INLINE_BYTES_MAX ? undefined : await this.#store.read(entry.digest, entry.size)
    refs.push(entry)
    return { raw: raw ?? nothing.raw, digest: digestMessage(entry) }
  }

  /** Encodes an `OutputDirectory`, and stores its `Tree` with the children deduplicated and sorted. */
  async #directoryOf(
    path: string,
    entry: DirEntry,
    to: Described,
    { hasDirectoryBlobs }: DeclaredOutputs,
  ): Promise<Uint8Array> {
    const children = new Map<Digest, Uint8Array>()
    const root = await this.#describe(entry, children, to)
    const tree = encode(
      set(proto.TREE.root, root),
      set(
        proto.TREE.children,
        [...children].toSorted(([a], [b]) => (a < b ? -1 : 1)).map(([, bytes]) => bytes),
      ),
    )
    const ref = await this.#store.put(tree)
    to.refs.push(ref)
    if (hasDirectoryBlobs)
      for (const bytes of [root, ...children.values()]) to.refs.push(await this.#store.put(bytes))
    return encode(
      set(proto.OUTPUT_DIRECTORY.path, path),
      set(proto.OUTPUT_DIRECTORY.treeDigest, digestMessage(ref)),
      set(
        proto.OUTPUT_DIRECTORY.rootDirectoryDigest,
        hasDirectoryBlobs ? digestMessage(refOfBytes(root)) : undefined,
      ),
    )
  }

  async #describe(
    entry: DirEntry,
    children: Map<Digest, Uint8Array>,
    to: Described,
  ): Promise<Uint8Array> {
    const [files, directories, symlinks]: [Uint8Array[], Uint8Array[], Uint8Array[]] = [[], [], []]
    for (const { name, entry: made } of await this.#listing(entry)) {
      const led = await this.#led(made, to.roots)
      // Resolve only links to files: a link to a directory could form a cycle.
      const child = led?.kind === 'file' ? led : made
      if (to.isAsciiOnly) checkAscii(textsOf({ name, entry: child }))
      if (child.kind === 'file') {
        files.push(nodeOf(name, child))
        to.refs.push(child)
      } else if (child.kind === 'symlink')
        symlinks.push(
          encode(set(proto.SYMLINK_NODE.name, name), set(proto.SYMLINK_NODE.target, child.target)),
        )
      else {
        const bytes = await this.#describe(child, children, to)
        const ref = refOfBytes(bytes)
        children.set(ref.digest, bytes)
        directories.push(
          encode(
            set(proto.DIRECTORY_NODE.name, name),
            set(proto.DIRECTORY_NODE.digest, digestMessage(ref)),
          ),
        )
      }
    }
    return encode(
      set(proto.DIRECTORY.files, files),
      set(proto.DIRECTORY.directories, directories),
      set(proto.DIRECTORY.symlinks, symlinks),
    )
  }
}

const byName = (tree: Tree): Map<string, Entry> =>
  new Map(tree.map(({ name, entry }) => [name, entry]))

type Directory = Map<string, Entry | Directory>

/** Returns the directory at `path`, creating it. Returns undefined if the path is inside an existing output. */
function directoryAt(top: Directory, path: readonly string[]): Directory | undefined {
  let directory = top
  for (const name of path) {
    const below = directory.get(name) ?? new Map()
    if (!(below instanceof Map)) return undefined
    directory.set(name, below)
    directory = below
  }
  return directory
}

/** The root directories in which an action's paths are resolved, in order. */
type Roots = readonly (Entry | undefined)[]

interface Described {
  /** Collects the blobs that the result refers to. */
  readonly refs: BlobRef[]
  readonly roots: Roots
  readonly isAsciiOnly: boolean
}

/** Maximum length of a symlink chain, as in Linux. */
const LINKS_MAX = 40

/** Returns an absolute link target as segments under the input root, or undefined if it points elsewhere. */
function placeIn(target: string): string[] | undefined {
  return `${target}/`.startsWith(`${INPUT_ROOT_PATH}/`)
    ? resolved(target.slice(INPUT_ROOT_PATH.length).split('/'))
    : undefined
}

type FileEntry = Extract<Entry, { kind: 'file' }>

const fileOf = (path: string, file: FileEntry): Uint8Array =>
  encode(
    set(proto.OUTPUT_FILE.path, path),
    set(proto.OUTPUT_FILE.digest, digestMessage(file)),
    set(proto.OUTPUT_FILE.isExecutable, file.executable),
  )

const nodeOf = (name: string, file: FileEntry): Uint8Array =>
  encode(
    set(proto.FILE_NODE.name, name),
    set(proto.FILE_NODE.digest, digestMessage(file)),
    set(proto.FILE_NODE.isExecutable, file.executable),
  )

/** Resolves the `.` and `..` segments of a path. */
function resolved(segments: readonly string[]): string[] {
  const path: string[] = []
  for (const segment of segments)
    if (segment === '..') path.pop()
    else if (segment !== '.' && segment !== '') path.push(segment)
  return path
}
