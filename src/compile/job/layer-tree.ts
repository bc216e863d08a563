/** Encodes a layer of a job as a tree. A file is encoded once for all jobs that share its `LayerEntry` object. */
import { createReadStream, readFileSync } from 'node:fs'
import type { IngestedBlob } from '../../files/ingest.ts'
import { OBJECT_BYTES_MAX } from '../../wire/codec/cbor.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import {
  encodeTreeEntry,
  joinTreeEntries,
  TREE_DEPTH_MAX,
  type EncodedTreeEntry,
  type Entry,
} from '../../wire/core/tree.ts'
import { MeshError } from '../../base/errors.ts'

/** Location of /tmp inputs in the image. The sandbox mounts its own /tmp, so the script copies them there. */
export const TMP_IN_IMAGE = '/.mesh-tmp'

/** The scan has just read such a file, so a blocking read takes less time than a stream. */
const READ_AT_ONCE_BYTES_MAX = 1024 * 1024

/** An entry of the file system as it was when the compile was planned. */
export type LayerEntry = { readonly path: string } & (
  | { readonly kind: 'dir' }
  | { readonly kind: 'link'; readonly target: string }
  | {
      readonly kind: 'file'
      readonly digest: Digest
      readonly size: number
      readonly executable: boolean
      /** The file's path on this machine. */
      readonly from: string
      /** The contents of a file that exists only in the job. */
      readonly bytes?: Buffer
    }
)

export interface LayerTree {
  readonly entry: Extract<Entry, { kind: 'dir' }>
  /** The files and listings. Equal files may occur more than once. */
  readonly blobs: readonly IngestedBlob[]
}

interface Leaf extends EncodedTreeEntry {
  readonly directory: string
  readonly blob: IngestedBlob | undefined
}

interface Directory {
  readonly path: string
  readonly entries: Map<string, Leaf | Directory>
}

const leaves = new WeakMap<LayerEntry, Leaf>()

const pathInImage = ({ path }: LayerEntry): string => path.replace(/^\/tmp(?=\/|$)/, TMP_IN_IMAGE)

function splitLast(path: string): [directory: string, name: string] {
  const slash = path.lastIndexOf('/')
  return [path.slice(0, slash), path.slice(slash + 1)]
}

/** Throws MESH0210 if the layer exceeds the limits of a tree. */
export function treeOfLayer(entries: readonly LayerEntry[]): LayerTree {
  const root: Directory = { path: '', entries: new Map() }
  const directories = new Map([['', root]])
  const directoryAt = (path: string): Directory => {
    let directory = directories.get(path)
    if (directory === undefined) {
      directories.set(path, (directory = { path, entries: new Map() }))
      const [parent, name] = splitLast(path)
      directoryAt(parent).entries.set(name, directory)
    }
    return directory
  }
  const blobs: IngestedBlob[] = []
  for (const one of entries) {
    if (one.kind === 'dir') directoryAt(pathInImage(one))
    else {
      let leaf = leaves.get(one)
      if (leaf === undefined) leaves.set(one, (leaf = leafOf(one)))
      directoryAt(leaf.directory).entries.set(leaf.name, leaf)
      if (leaf.blob !== undefined) blobs.push(leaf.blob)
    }
  }
  return { entry: encodeDirectory(root, blobs, 1), blobs }
}

function leafOf(one: Exclude<LayerEntry, { kind: 'dir' }>): Leaf {
  const [directory, name] = splitLast(pathInImage(one))
  const entry: Entry =
    one.kind === 'link'
      ? { kind: 'symlink', target: one.target }
      : { kind: 'file', digest: one.digest, size: one.size, executable: one.executable }
  // A copy of the pooled bytes does not keep the rest of their pool in memory.
  const bytes = new Uint8Array(encodeTreeEntry(name, entry).bytes)
  const blob =
    one.kind === 'link'
      ? undefined
      : blobOf({ digest: one.digest, size: one.size }, one.bytes ?? one.from)
  return { name, bytes, directory, blob }
}

function encodeDirectory(
  { path, entries }: Directory,
  blobs: IngestedBlob[],
  depth: number,
): LayerTree['entry'] {
  const encoded: EncodedTreeEntry[] = []
  entries.forEach((below, name) =>
    encoded.push(
      'entries' in below ? encodeTreeEntry(name, encodeDirectory(below, blobs, depth + 1)) : below,
    ),
  )
  const bytes = joinTreeEntries(encoded)
  if (depth > TREE_DEPTH_MAX || bytes.byteLength > OBJECT_BYTES_MAX)
    throw new MeshError(
      'MESH0210',
      `the directory ${path} has a depth of ${depth} and a listing of ${bytes.byteLength} bytes, the limits are ${TREE_DEPTH_MAX} and ${OBJECT_BYTES_MAX}`,
    )
  const ref = { digest: sha256(bytes), size: bytes.byteLength }
  blobs.push(blobOf(ref, bytes))
  return { kind: 'dir', digest: ref.digest, size: ref.size }
}

/** `source` is the bytes or a path. The receiver refuses a file that has changed since it was hashed. */
const blobOf = (ref: IngestedBlob['ref'], source: Uint8Array | string): IngestedBlob => ({
  ref,
  open: () => piecesOf(source, ref.size),
})

async function* piecesOf(source: Uint8Array | string, size: number): AsyncGenerator<Uint8Array> {
  if (typeof source !== 'string') yield source
  else if (size > READ_AT_ONCE_BYTES_MAX) yield* createReadStream(source, { end: size - 1 })
  else yield readFileSync(source).subarray(0, size)
}
