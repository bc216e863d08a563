/**
 * Encodes a layer of a job as a tree. Jobs that share a `LayerEntry` object share its encoding, and those that take the
 * same set of files from a directory share its listing.
 */
import { createReadStream, readFileSync } from 'node:fs'
import { BoundedMap } from '../../base/bounded-map.ts'
import type { IngestedBlob } from '../../files/ingest.ts'
import { OBJECT_BYTES_MAX } from '../../wire/codec/cbor.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import {
  encodeTreeEntry,
  encodeTreeFromEntries,
  TREE_DEPTH_MAX,
  type EncodedTreeEntry,
  type Entry,
  type Tree,
} from '../../wire/core/tree.ts'
import { MeshError } from '../../base/errors.ts'

/** Location of /tmp inputs in the image. The sandbox mounts its own /tmp, so the script copies them there. */
export const TMP_IN_IMAGE = '/.mesh-tmp'

const LISTINGS_MAX = 1_024
/** A longer listing is rarely needed twice, and takes much memory. */
const SHARED_ENTRIES_MAX = 512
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

/** A listing also has its bytes and entries, the latter in no particular order. */
export interface LayerBlob extends IngestedBlob {
  readonly bytes?: Uint8Array
  readonly tree?: Tree
}

export interface LayerTree {
  readonly entry: Extract<Entry, { kind: 'dir' }>
  /** The files and listings. Equal files may occur more than once. */
  readonly blobs: readonly LayerBlob[]
}

/** A file, link or listing in its directory. */
interface Item extends EncodedTreeEntry {
  readonly entry: Entry
  readonly blob: LayerBlob | undefined
  /** Differs from that of any other item. */
  readonly id: number
}

interface Leaf extends Item {
  readonly directory: string
}

interface Listing extends Item {
  readonly entry: LayerTree['entry']
  readonly blob: LayerBlob
}

interface Directory {
  readonly path: string
  readonly entries: Map<string, Leaf | Directory>
}

const leaves = new WeakMap<LayerEntry, Leaf>()
/** By the directory's path and the ids of its items. */
const listings = new BoundedMap<string, Listing>(LISTINGS_MAX)
let itemCount = 0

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
  const blobs: LayerBlob[] = []
  for (const one of entries) {
    if (one.kind === 'dir') directoryAt(pathInImage(one))
    else {
      const leaf = leaves.getOrInsertComputed(one, () => leafOf(one))
      directoryAt(leaf.directory).entries.set(leaf.name, leaf)
      if (leaf.blob !== undefined) blobs.push(leaf.blob)
    }
  }
  return { entry: listingOf(root, blobs, 1).entry, blobs }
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
  return { name, bytes, entry, directory, blob, id: ++itemCount }
}

function listingOf({ path, entries }: Directory, blobs: LayerBlob[], depth: number): Listing {
  const items = Array.from(entries.values(), (one) =>
    'entries' in one ? listingOf(one, blobs, depth + 1) : one,
  )
  const ids = Float64Array.from(items, ({ id }) => id).toSorted()
  const key = `${path}\0${Buffer.from(ids.buffer).toString('latin1')}`
  const listing = listings.get(key) ?? encodeListing(path, items, depth)
  if (items.length <= SHARED_ENTRIES_MAX) listings.setNewest(key, listing)
  blobs.push(listing.blob)
  return listing
}

function encodeListing(path: string, items: readonly Item[], depth: number): Listing {
  const bytes = encodeTreeFromEntries(items)
  if (depth > TREE_DEPTH_MAX || bytes.byteLength > OBJECT_BYTES_MAX)
    throw new MeshError(
      'MESH0210',
      `the directory ${path} has a depth of ${depth} and a listing of ${bytes.byteLength} bytes, the limits are ${TREE_DEPTH_MAX} and ${OBJECT_BYTES_MAX}`,
    )
  const ref = { digest: sha256(bytes), size: bytes.byteLength }
  const entry = { kind: 'dir', ...ref } as const
  const [, name] = splitLast(path)
  // The root has no name, and is in no listing.
  const encoded = path === '' ? { name, bytes } : encodeTreeEntry(name, entry)
  return { ...encoded, entry, blob: { ...blobOf(ref, bytes), bytes, tree: items }, id: ++itemCount }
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
