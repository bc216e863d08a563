/**
 * Builds an image's tree from tar archives. Contents go to a spool file and the tree is built in memory.
 *
 * Archive paths never touch the file system, so a hostile archive cannot escape; its resource use is bounded.
 */
import { join } from 'node:path'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { MeshError } from '../../base/errors.ts'
import { formatSize } from '../../base/units.ts'
import type { ArchiveOptions } from '../../formats/open-archive.ts'
import { readTar, type TarItem } from '../../formats/tar-reader.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { IMAGE_ENTRIES_MAX } from '../../wire/images/images.ts'
import {
  isPathSegment,
  SYMLINK_TARGET_BYTES_MAX,
  TREE_DEPTH_MAX,
  type Entry,
} from '../../wire/core/tree.ts'
import { encodeFolderIncrementally, type Folder, type ListingSink } from '../folder.ts'
import type { IngestedBlob } from '../ingest.ts'
import { systemOf, type ContainerImage } from '../oci/manifests.ts'
import { parseEnv } from '../oci/parse-env.ts'
import { readLayers } from '../oci/read-layers.ts'
import { isInRuntimeDirectory, type SkippedFiles } from './skipped-files.ts'
import { applyImageLayer, resolveLayerPath } from './overlay.ts'
import type { ImageSpool } from './spool.ts'

/** Number of entries between yields to the event loop. */
const ENTRIES_PER_TURN = 500

export interface ImageSink {
  /** Gets the blobs of the finished tree. */
  readonly upload: ListingSink & { add(blob: IngestedBlob): void }
  readonly leftOut: SkippedFiles
  readonly progress: { add(sizeBytes: number): void | Promise<void> }
  readonly spool: ImageSpool
}

/** Limits that apply to all layers combined. */
export interface ReadLimits extends ArchiveOptions {
  readonly entriesMax?: number
  /** Maximum total size of paths and link targets, which are held in memory. */
  readonly pathBytesMax?: number
}

export interface ImportedImage {
  readonly entry: Entry
  readonly warnings: readonly string[]
  /** Environment variables from a container image's config. */
  readonly env?: Readonly<Record<string, string>>
  readonly system?: string | undefined
}

export class ImageTarReader {
  readonly #to: ImageSink
  readonly #limits: ReadLimits
  readonly #blobs = new Map<Digest, IngestedBlob>()
  #count = 0
  #pathBytes = 0

  constructor(to: ImageSink, limits: ReadLimits = {}) {
    this.#to = to
    this.#limits = limits
  }

  /** Counts an entry. Implicit parent directories count too, since one path can create a hundred. */
  readonly #onEntry = (): void => {
    const { entriesMax = IMAGE_ENTRIES_MAX } = this.#limits
    if (++this.#count > entriesMax)
      throw new MeshError('MESH0211', `the archive has more than ${entriesMax} entries`)
  }

  #onPaths({ path, target }: TarItem): void {
    const { pathBytesMax = Infinity } = this.#limits
    this.#pathBytes += Buffer.byteLength(path) + Buffer.byteLength(target)
    if (this.#pathBytes > pathBytesMax)
      throw new MeshError(
        'MESH0211',
        `the paths in the archive have more than ${formatSize(pathBytesMax)} together`,
      )
  }

  /** Reads an archive. With `lower` it is a layer: paths follow symlinks, and hard links may target files in `lower`. */
  async read(
    tar: AsyncIterable<Uint8Array>,
    { lower, warn }: { readonly lower?: Folder; readonly warn?: (text: string) => void },
  ): Promise<Folder> {
    const { leftOut, progress, spool } = this.#to
    const root: Folder = new Map()
    const placeOf = (path: string): string[] =>
      lower === undefined
        ? segmentsOf(path)
        : segmentsOf(resolveLayerPath(segmentsOf(path), { upper: root, lower }).join('/'))
    for await (const { item, body } of readTar(tar, warn)) {
      const segments = placeOf(item.path)
      const relative = segments.join('/')
      this.#onEntry()
      this.#onPaths(item)
      if (isInRuntimeDirectory(relative)) {
        leftOut.add('system', relative)
        continue
      }
      const name = segments.pop()
      if (name === undefined) continue // the root itself
      const folder = folderAt(root, segments, item.path, this.#onEntry)
      switch (item.kind) {
        case 'dir':
          if (!(folder.get(name) instanceof Map)) folder.set(name, new Map())
          break
        case 'symlink':
          folder.set(name, { kind: 'symlink', target: targetOf(item) })
          break
        case 'hardlink':
          folder.set(name, linkedEntry([root, lower], placeOf(item.target), item))
          break
        case 'device':
        case 'pipe':
        case 'special':
          leftOut.add(item.kind, relative)
          break
        case 'file': {
          const blob = await spool.add(body)
          this.#blobs.set(blob.ref.digest, blob)
          await progress.add(item.size)
          folder.set(name, { kind: 'file', ...blob.ref, executable: item.executable })
        }
      }
    }
    await spool.flush()
    return root
  }

  open(root: Folder, path: string): AsyncIterable<Uint8Array> | undefined {
    let entry = find(root, segmentsOf(path))
    // `docker save` writes a layer that comes twice as a link to the first one.
    if (!(entry instanceof Map) && entry?.kind === 'symlink')
      entry = find(root, segmentsOf(join(path, '..', entry.target)))
    return entry instanceof Map || entry?.kind !== 'file'
      ? undefined
      : this.#blobs.get(entry.digest)?.open()
  }

  /** Merges an image's layers into one tree. Throws MESH0207, MESH0210 and MESH0211. */
  async unpack(image: ContainerImage): Promise<ImportedImage> {
    const { env, warnings } = parseEnv(image.env)
    let root: Folder = new Map()
    await readLayers(image, this.#limits, async (tar) => {
      root = applyImageLayer(root, await this.read(tar, { lower: root }))
    })
    if (root.size === 0) throw new MeshError('MESH0207', 'the image is empty')
    const system = systemOf({ ...image.platform, variant: undefined })
    return { entry: await this.finish(root), warnings, env, system }
  }

  /** Encodes the tree and uploads its blobs, omitting files that upper layers replaced. */
  async finish(root: Folder): Promise<Entry> {
    const { upload } = this.#to
    const steps = encodeFolderIncrementally(upload, root)
    for (let count = 0; ;) {
      const step = steps.next()
      if (step.done === true) return step.value
      for (const entry of step.value.values()) {
        const isFile = !(entry instanceof Map) && entry.kind === 'file'
        const blob = isFile ? this.#blobs.get(entry.digest) : undefined
        if (blob !== undefined) upload.add(blob)
        if (++count % ENTRIES_PER_TURN === 0) await nextTurn()
      }
    }
  }
}

function find(root: Folder | undefined, segments: readonly string[]): Entry | Folder | undefined {
  let found: Entry | Folder | undefined = root
  for (const segment of segments) found = found instanceof Map ? found.get(segment) : undefined
  return found
}

/** Splits an archive path. Throws MESH0207 for `..` and other paths that a tree cannot contain. */
export function segmentsOf(path: string): string[] {
  const segments = path.split('/').filter((segment) => segment !== '' && segment !== '.')
  if (segments.length > TREE_DEPTH_MAX || !segments.every(isPathSegment))
    throw new MeshError(
      'MESH0207',
      `the archive has the path ${JSON.stringify(path.slice(0, 200))}, which no image may have`,
    )
  return segments
}

/** Returns the directory at `segments`, creating missing ones. Throws instead of following a symlink or file. */
function folderAt(
  root: Folder,
  segments: readonly string[],
  path: string,
  onMade: () => void,
): Folder {
  let folder = root
  for (const segment of segments) {
    const known = folder.get(segment)
    if (known === undefined) onMade()
    const below = known ?? new Map<string, Entry | Folder>()
    if (!(below instanceof Map))
      throw new MeshError(
        'MESH0207',
        `the archive has ${JSON.stringify(path.slice(0, 200))} below ${JSON.stringify(segment)}, which is a ${below.kind === 'symlink' ? 'symbolic link' : 'file'} in it`,
      )
    folder.set(segment, below)
    folder = below
  }
  return folder
}

function targetOf({ path, target }: TarItem): string {
  if (
    target === '' ||
    Buffer.byteLength(target) > SYMLINK_TARGET_BYTES_MAX ||
    target.includes('\0')
  )
    throw new MeshError(
      'MESH0207',
      `the link ${JSON.stringify(path)} has no target that a tree holds`,
    )
  return target
}

/** Resolves a hard link to its target's entry in the first tree that has it. */
function linkedEntry(
  trees: readonly (Folder | undefined)[],
  place: readonly string[],
  { path, target }: TarItem,
): Entry {
  for (const tree of trees) {
    const found = find(tree, place)
    if (found !== undefined && !(found instanceof Map)) return found
  }
  throw new MeshError(
    'MESH0207',
    `${JSON.stringify(path)} is a hard link to ${JSON.stringify(target)}, which does not come before it`,
  )
}
