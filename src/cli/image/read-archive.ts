/**
 * A tar archive as an image. No path of the archive ever becomes one of the file system: contents go to one
 * nameless file of the user's temporary directory, one behind the other, and the tree is made in memory.
 *
 * So a hostile archive can neither climb out nor follow a link out; what it may cost is bounded.
 */
import {
  existsSync,
  createReadStream,
  openSync,
  closeSync,
  unlinkSync,
  mkdtempSync,
  rmdirSync,
} from 'node:fs'
import { join } from 'node:path'
import { tmpdir } from 'node:os'
import { MeshError } from '../../base/errors.ts'
import { formatSize } from '../../base/units.ts'
import { readAt, writeAllAt, PIECE_BYTES } from '../../files/file-io.ts'
import type { IngestedBlob } from '../../files/ingest.ts'
import { Hasher, type Digest } from '../../wire/digest.ts'
import { IMAGE_BYTES_MAX, IMAGE_ENTRIES_MAX } from '../../wire/images.ts'
import { isSegment, TARGET_BYTES_MAX, TREE_DEPTH_MAX, type Entry } from '../../wire/tree.ts'
import { encodeFolder, type Folder } from '../folder.ts'
import type { Upload } from '../upload.ts'
import { isOfSystem, type LeftOut } from '../../files/image/left-out.ts'
import { layersOf, type OpenPart } from './layers.ts'
import { openArchive } from './open-archive.ts'
import { overlay, throughLinks } from './overlay.ts'
import type { FileProgress } from './progress.ts'
import { readTar, type TarItem } from './tar-reader.ts'

/** Contents gather up to so much before they are written. */
const WRITE_BYTES = 4 * 1024 * 1024

interface Parts {
  readonly upload: Upload
  readonly leftOut: LeftOut
  readonly progress: FileProgress
  readonly spool: Spool
}

interface Limits {
  readonly entriesMax?: number
}

/** Of files, or of what `docker save` and OCI tools write: then its layers are put together. */
export async function readArchive(
  to: Parts,
  source: AsyncIterable<Uint8Array>,
  limits: Limits = {},
): Promise<Entry> {
  const reader = new FilesReader(to, limits)
  const root = await reader.read(source)
  if (root.size === 0) throw new MeshError('MESH0207', 'the archive is empty')
  const isPacked =
    (root.has('manifest.json') || root.has('oci-layout')) && !root.has('usr') && !root.has('bin')
  return isPacked ? reader.unpack((path) => reader.open(root, path)) : reader.finish(root)
}

/** A directory as OCI tools write it, with the file `oci-layout`. */
export function readLayout(to: Parts, directory: string): Promise<Entry> {
  return new FilesReader(to, {}).unpack((path) => {
    const full = join(directory, ...segmentsOf(path))
    return existsSync(full) ? archiveAt(full) : undefined
  })
}

class FilesReader {
  readonly #to: Parts
  readonly #entriesMax: number
  readonly #blobs = new Map<Digest, IngestedBlob>()
  #count = 0

  constructor(to: Parts, { entriesMax = IMAGE_ENTRIES_MAX }: Limits) {
    this.#to = to
    this.#entriesMax = entriesMax
  }

  /** Those that the archive leaves out count as well: one path may make a hundred of them. */
  readonly #onEntry = (): void => {
    if (++this.#count > this.#entriesMax)
      throw new MeshError('MESH0211', `the archive has more than ${this.#entriesMax} entries`)
  }

  /** With `lower` the archive is a layer: its paths go through links, and its hard links may name files of `lower`. */
  async read(source: AsyncIterable<Uint8Array>, lower?: Folder): Promise<Folder> {
    const { leftOut, progress, spool } = this.#to
    const root: Folder = new Map()
    const placeOf = (path: string): string[] =>
      lower === undefined
        ? segmentsOf(path)
        : segmentsOf(throughLinks(segmentsOf(path), { upper: root, lower }).join('/'))
    for await (const { item, body } of readTar(openArchive(source))) {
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

  async unpack(open: OpenPart): Promise<Entry> {
    let root: Folder = new Map()
    for (const layer of await layersOf(open)) root = overlay(root, await this.read(layer(), root))
    if (root.size === 0) throw new MeshError('MESH0207', 'the image is empty')
    return this.finish(root)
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

/** Contents of many files in one nameless file. Dispose of it when they have been sent. */
export class Spool implements Disposable {
  readonly #file: number
  #pieces: Uint8Array[] = []
  #gatheredBytes = 0
  #writtenBytes = 0

  constructor() {
    const directory = mkdtempSync(join(tmpdir(), 'mesh-image-'))
    const path = join(directory, 'contents')
    this.#file = openSync(path, 'wx+', 0o600)
    unlinkSync(path)
    rmdirSync(directory)
  }

  /** Throws MESH0211 beyond what an image may have. */
  async add(body: AsyncIterable<Uint8Array>): Promise<Parameters<Upload['add']>[0]> {
    const at = this.#writtenBytes + this.#gatheredBytes
    const hasher = new Hasher()
    for await (const piece of body) {
      hasher.update(piece)
      this.#pieces.push(Buffer.from(piece))
      this.#gatheredBytes += piece.byteLength
      if (this.#writtenBytes + this.#gatheredBytes > IMAGE_BYTES_MAX)
        throw new MeshError('MESH0211', `the image is larger than ${formatSize(IMAGE_BYTES_MAX)}`)
      if (this.#gatheredBytes >= WRITE_BYTES) await this.flush()
    }
    const size = this.#writtenBytes + this.#gatheredBytes - at
    const ref = { digest: hasher.digest(), size }
    return { ref, open: () => this.#read(at, size) }
  }

  async flush(): Promise<void> {
    const pieces = this.#pieces
    const at = this.#writtenBytes
    this.#writtenBytes += this.#gatheredBytes
    this.#pieces = []
    this.#gatheredBytes = 0
    await writeAllAt(this.#file, pieces, at)
  }

  async *#read(from: number, size: number): AsyncGenerator<Uint8Array> {
    for (let at = from; at < from + size;) {
      const buffer = Buffer.allocUnsafe(Math.min(PIECE_BYTES, from + size - at))
      const count = await readAt(this.#file, buffer, at)
      if (count === 0) throw new MeshError('MESH0207', 'contents of the archive were lost')
      at += count
      yield buffer.subarray(0, count)
    }
  }

  [Symbol.dispose](): void {
    closeSync(this.#file)
  }
}

/** The bytes of the archive at `path`. */
export async function* archiveAt(path: string): AsyncGenerator<Uint8Array> {
  yield* createReadStream(path)
}
