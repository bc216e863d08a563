/**
 * Materializes a tree as files, directories and links in the user's file system.
 *
 * Writes only below directories that it created, opens files exclusively and follows no link; tree names cannot escape
 * (wire/core/tree.ts). Symbolic link targets are written unchanged. Bytes are verified against their digests.
 */
import { closeSync, openSync, writeSync } from 'node:fs'
import { mkdir, rm, symlink } from 'node:fs/promises'
import { join } from 'node:path'
import { hasCode, isDiskFull, MeshError, messageOf } from '../base/errors.ts'
import { OBJECT_BYTES_MAX } from '../wire/codec/cbor.ts'
import type { BlobRef } from '../wire/core/digest.ts'
import { decodeTree, TREE_DEPTH_MAX, type Entry } from '../wire/core/tree.ts'
import { verifyBlobStream } from './verify-blob-stream.ts'
import { collectBytes } from '../io/async/collect-bytes.ts'
import { mapLimited } from '../io/async/map-limited.ts'

const FILES_AT_ONCE = 16

/** Streams a blob, or throws if it is unavailable. `isTree` hints that the tree's contents will be read next. */
export type ReadBlob = (ref: BlobRef & { readonly isTree?: boolean }) => AsyncIterable<Uint8Array>

/**
 * Writes the entry at `path`, which must not exist (MESH0209) but whose parent must. Cleans up on failure. Throws
 * MESH0502 on a digest mismatch, and MESH0503 on a full disk.
 */
export async function materialize(
  read: ReadBlob,
  entry: Entry,
  path: string,
  options: { readonly signal?: AbortSignal } = {},
): Promise<void> {
  const made = { root: false }
  const write = async (one: Entry, at: string, depth: number): Promise<void> => {
    options.signal?.throwIfAborted()
    switch (one.kind) {
      case 'symlink':
        await symlink(one.target, at)
        made.root = true
        return
      case 'file':
        await writeFile(read, one, at, () => (made.root = true))
        return
      case 'dir': {
        if (depth >= TREE_DEPTH_MAX)
          throw new MeshError('MESH0210', `${at} lies deeper than ${TREE_DEPTH_MAX} directories`)
        const tree = decodeTree(await readWhole(read, { ...one, isTree: depth === 0 }))
        await mkdir(at)
        made.root = true
        const child = ({ name, entry: below }: (typeof tree)[number]): Promise<void> =>
          write(below, join(at, name), depth + 1)
        await mapLimited(
          tree.filter(({ entry: below }) => below.kind !== 'dir'),
          FILES_AT_ONCE,
          child,
        )
        for (const below of tree) if (below.entry.kind === 'dir') await child(below)
      }
    }
  }
  try {
    await write(entry, path, 0)
  } catch (error) {
    if (made.root) await rm(path, { recursive: true, force: true })
    throw explain(error, path)
  }
}

function explain(error: unknown, path: string): unknown {
  if (hasCode(error, 'EEXIST'))
    return new MeshError('MESH0209', `${path} exists already`, { where: path, cause: error })
  if (isDiskFull(error))
    return new MeshError('MESH0503', `writing ${path}: ${messageOf(error)}`, {
      where: path,
      cause: error,
    })
  return error
}

async function writeFile(
  read: ReadBlob,
  entry: Extract<Entry, { kind: 'file' }>,
  path: string,
  onMade: () => void,
): Promise<void> {
  const file = openSync(path, 'wx', entry.executable ? 0o777 : 0o666)
  onMade()
  try {
    for await (const bytes of checked(read, entry))
      for (let at = 0; at < bytes.byteLength;) at += writeSync(file, bytes, at)
  } finally {
    closeSync(file)
  }
}

async function readWhole(read: ReadBlob, ref: Parameters<ReadBlob>[0]): Promise<Uint8Array> {
  if (ref.size > OBJECT_BYTES_MAX)
    throw new MeshError(
      'MESH0210',
      `a tree claims ${ref.size} bytes, the limit is ${OBJECT_BYTES_MAX}`,
    )
  return collectBytes(checked(read, ref), ref.size)
}

function checked(read: ReadBlob, ref: Parameters<ReadBlob>[0]): AsyncIterable<Uint8Array> {
  // Pass on only the fields of a blob reference, since `ref` may be a whole tree entry.
  const { digest, size, isTree = false } = ref
  return verifyBlobStream(read({ digest, size, isTree }), ref)
}
