/**
 * A tar archive as an image. No path of the archive ever becomes one of the file system: contents go to one
 * nameless file of the user's temporary directory, one behind the other, and the tree is made in memory.
 *
 * So a hostile archive can neither climb out nor follow a link out; what it may cost is bounded.
 */
import { createReadStream, existsSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { MeshError } from '../../base/errors.ts'
import { isOfSystem, type LeftOut } from '../../files/image/left-out.ts'
import type { IngestedBlob } from '../../files/ingest.ts'
import type { Digest } from '../../wire/digest.ts'
import { IMAGE_ENTRIES_MAX } from '../../wire/images.ts'
import { isSegment, TARGET_BYTES_MAX, TREE_DEPTH_MAX, type Entry } from '../../wire/tree.ts'
import { encodeFolder, type Folder } from '../upload/folder.ts'
import type { Upload } from '../upload/upload.ts'
import { parseEnv } from './image-env.ts'
import { chooseImage, type WantedImage } from './oci/choose-image.ts'
import { systemOf } from './oci/manifests.ts'
import { readLayers } from './oci/read-layers.ts'
import { savedImages, type OpenFile } from './oci/saved-images.ts'
import { openArchive } from './open-archive.ts'
import { overlay, throughLinks } from './overlay.ts'
import type { FileProgress } from './progress.ts'
import type { Spool } from './spool.ts'
import { readTar, type TarItem } from './tar-reader.ts'

export interface ImageSink {
  readonly upload: Upload
  readonly leftOut: LeftOut
  readonly progress: FileProgress
  readonly spool: Spool
}

interface Limits {
  readonly entriesMax?: number
}

export interface ReadImage {
  readonly entry: Entry
  readonly warnings: readonly string[]
  /** What the config of a container image says. */
  readonly env?: Readonly<Record<string, string>>
  readonly system?: string | undefined
}

/** An archive of files, or of a container image: then its layers are put together. */
export async function readArchive(
  to: ImageSink,
  source: AsyncIterable<Uint8Array>,
  wanted: WantedImage,
  limits: Limits = {},
): Promise<ReadImage> {
  const reader = new FilesReader(to, limits)
  const warnings: string[] = []
  const root = await reader.read(openArchive(source), { warn: (text) => warnings.push(text) })
  if (root.size === 0) throw new MeshError('MESH0207', 'the archive is empty')
  const isPacked =
    (root.has('manifest.json') || root.has('oci-layout')) && !root.has('usr') && !root.has('bin')
  if (!isPacked) return { entry: reader.finish(root), warnings }
  // Digests show that a container image is complete, however its archive ends.
  return reader.unpack((path) => reader.open(root, path), wanted)
}

/** Whether the directory is an OCI layout, an unpacked `docker save`, or what skopeo writes to `dir:`. */
export function isLayout(directory: string): boolean {
  const has = (name: string): boolean => isFile(join(directory, name))
  return has('oci-layout') || (has('manifest.json') && (has('repositories') || has('version')))
}

export function readLayout(
  to: ImageSink,
  directory: string,
  wanted: WantedImage,
): Promise<ReadImage> {
  return new FilesReader(to, {}).unpack((path) => {
    const full = join(directory, ...segmentsOf(path))
    return isFile(full) ? archiveAt(full) : undefined
  }, wanted)
}

const isFile = (path: string): boolean => existsSync(path) && statSync(path).isFile()

class FilesReader {
  readonly #to: ImageSink
  readonly #entriesMax: number
  readonly #blobs = new Map<Digest, IngestedBlob>()
  #count = 0

  constructor(to: ImageSink, { entriesMax = IMAGE_ENTRIES_MAX }: Limits) {
    this.#to = to
    this.#entriesMax = entriesMax
  }

  /** Those that the archive leaves out count as well: one path may make a hundred of them. */
  readonly #onEntry = (): void => {
    if (++this.#count > this.#entriesMax)
      throw new MeshError('MESH0211', `the archive has more than ${this.#entriesMax} entries`)
  }

  /** With `lower` the archive is a layer: its paths go through links, and its hard links may name files of `lower`. */
  async read(
    tar: AsyncIterable<Uint8Array>,
    { lower, warn }: { readonly lower?: Folder; readonly warn?: (text: string) => void },
  ): Promise<Folder> {
    const { leftOut, progress, spool } = this.#to
    const root: Folder = new Map()
    const placeOf = (path: string): string[] =>
      lower === undefined
        ? segmentsOf(path)
        : segmentsOf(throughLinks(segmentsOf(path), { upper: root, lower }).join('/'))
    for await (const { item, body } of readTar(tar, warn)) {
      const segments = placeOf(item.path)
      const relative = segments.join('/')
      this.#onEntry()
      if (isOfSystem(relative)) {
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

  async unpack(open: OpenFile, wanted: WantedImage): Promise<ReadImage> {
    const { image, warnings } = chooseImage(await savedImages(open, wanted.system), wanted)
    const { env, warnings: ofEnv } = parseEnv(image.env)
    let root: Folder = new Map()
    await readLayers(image, async (tar) => {
      root = overlay(root, await this.read(tar, { lower: root }))
    })
    if (root.size === 0) throw new MeshError('MESH0207', 'the image is empty')
    const system = systemOf({ ...image.platform, variant: undefined })
    return { entry: this.finish(root), warnings: [...warnings, ...ofEnv], env, system }
  }

  /** Sends what the tree has, and nothing that only a lower layer had. */
  finish(root: Folder): Entry {
    const addFiles = (folder: Folder): void => {
      for (const entry of folder.values())
        if (entry instanceof Map) addFiles(entry)
        else if (entry.kind === 'file') {
          const blob = this.#blobs.get(entry.digest)
          if (blob !== undefined) this.#to.upload.add(blob)
        }
    }
    addFiles(root)
    return encodeFolder(this.#to.upload, root)
  }
}

function find(root: Folder | undefined, segments: readonly string[]): Entry | Folder | undefined {
  let found: Entry | Folder | undefined = root
  for (const segment of segments) found = found instanceof Map ? found.get(segment) : undefined
  return found
}

/** Throws MESH0207 for a path that climbs out, or has what no tree holds. */
function segmentsOf(path: string): string[] {
  const segments = path.split('/').filter((segment) => segment !== '' && segment !== '.')
  if (segments.length > TREE_DEPTH_MAX || !segments.every(isSegment))
    throw new MeshError(
      'MESH0207',
      `the archive has the path ${JSON.stringify(path.slice(0, 200))}, which no image may have`,
    )
  return segments
}

/** Folders that an archive leaves out are made. What is no folder is not gone through, whatever it points to. */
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
  if (target === '' || Buffer.byteLength(target) > TARGET_BYTES_MAX || target.includes('\0'))
    throw new MeshError(
      'MESH0207',
      `the link ${JSON.stringify(path)} has no target that a tree holds`,
    )
  return target
}

/** A hard link becomes an equal file, of the first of the trees that has it. */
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

/** The bytes of the archive at `path`. */
export async function* archiveAt(path: string): AsyncGenerator<Uint8Array> {
  yield* createReadStream(path)
}
