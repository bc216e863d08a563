/** Encodes a directory that was assembled in memory as tree listings, and adds those to the upload. */
import { MeshError } from '../../base/errors.ts'
import { OBJECT_BYTES_MAX } from '../../wire/codec/cbor.ts'
import { sha256 } from '../../wire/digest.ts'
import { encodeTree, TREE_DEPTH_MAX, TREE_ENTRIES_MAX, type Entry } from '../../wire/tree.ts'
import type { Upload } from './upload.ts'

export type Folder = Map<string, Entry | Folder>

/** The entry of the whole directory. Throws MESH0210 for one that no tree holds; `path` names it. */
export function encodeFolder(
  upload: Upload,
  folder: Folder,
  path = '.',
  depth = 0,
): Extract<Entry, { kind: 'dir' }> {
  if (depth >= TREE_DEPTH_MAX) throw tooLarge(path, `a depth of ${depth + 1}`, TREE_DEPTH_MAX)
  if (folder.size > TREE_ENTRIES_MAX)
    throw tooLarge(path, `${folder.size} entries`, TREE_ENTRIES_MAX)
  const bytes = encodeTree(
    [...folder].map(([name, below]) => ({
      name,
      entry:
        below instanceof Map ? encodeFolder(upload, below, `${path}/${name}`, depth + 1) : below,
    })),
  )
  if (bytes.byteLength > OBJECT_BYTES_MAX)
    throw tooLarge(path, `a listing of ${bytes.byteLength} bytes`, OBJECT_BYTES_MAX)
  const digest = sha256(bytes)
  upload.addBytes(digest, bytes)
  return { kind: 'dir', digest, size: bytes.byteLength }
}

const tooLarge = (path: string, what: string, limit: number): MeshError =>
  new MeshError('MESH0210', `the directory ${path} has ${what}, the limit is ${limit}`)
