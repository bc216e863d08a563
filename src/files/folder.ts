/** Encodes a directory that was assembled in memory as tree listings. */
import { MeshError } from '../base/errors.ts'
import { OBJECT_BYTES_MAX } from '../wire/codec/cbor.ts'
import { sha256, type Digest } from '../wire/core/digest.ts'
import { encodeTree, TREE_DEPTH_MAX, TREE_ENTRIES_MAX, type Entry } from '../wire/core/tree.ts'

export type Folder = Map<string, Entry | Folder>
type Directory = Extract<Entry, { kind: 'dir' }>

export interface ListingSink {
  addBytes(digest: Digest, bytes: Uint8Array): void
}

/** Encodes a directory recursively and returns its entry. Throws MESH0210 if it exceeds the tree limits. */
export function encodeFolder(sink: ListingSink, folder: Folder): Directory {
  const steps = encodeFolderIncrementally(sink, folder)
  for (;;) {
    const step = steps.next()
    if (step.done === true) return step.value
  }
}

/** Like `encodeFolder`, but yields after each directory so that the caller need not block. */
export function* encodeFolderIncrementally(
  sink: ListingSink,
  folder: Folder,
  path = '.',
  depth = 0,
): Generator<Folder, Directory> {
  if (depth >= TREE_DEPTH_MAX) throw tooLarge(path, `a depth of ${depth + 1}`, TREE_DEPTH_MAX)
  if (folder.size > TREE_ENTRIES_MAX)
    throw tooLarge(path, `${folder.size} entries`, TREE_ENTRIES_MAX)
  const entries: { name: string; entry: Entry }[] = []
  for (const [name, below] of folder) {
    const entry =
      below instanceof Map
        ? yield* encodeFolderIncrementally(sink, below, `${path}/${name}`, depth + 1)
        : below
    entries.push({ name, entry })
  }
  const bytes = encodeTree(entries)
  if (bytes.byteLength > OBJECT_BYTES_MAX)
    throw tooLarge(path, `a listing of ${bytes.byteLength} bytes`, OBJECT_BYTES_MAX)
  const digest = sha256(bytes)
  sink.addBytes(digest, bytes)
  yield folder
  return { kind: 'dir', digest, size: bytes.byteLength }
}

const tooLarge = (path: string, what: string, limit: number): MeshError =>
  new MeshError('MESH0210', `the directory ${path} has ${what}, the limit is ${limit}`)
