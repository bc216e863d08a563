/** Unpacks a NAR (Nix archive) into blobs and trees. */
import { collectBytes } from '../io/async/collect-bytes.ts'
import { SMALL_FILE_BYTES } from '../files/ingest.ts'
import { MeshError } from '../base/errors.ts'
import { BLOB_BYTES_MAX, Hasher, refOfBytes, type BlobRef } from '../wire/core/digest.ts'
import {
  compareNames,
  encodeTree,
  isPathSegment,
  TREE_DEPTH_MAX,
  TREE_ENTRIES_MAX,
  type Entry,
  type TreeEntry,
} from '../wire/core/tree.ts'
import { ByteReader, malformedNarError } from './byte-reader.ts'
import { NAR_MAGIC, type NarHashAndSize } from './nar.ts'

export interface NarSink {
  /** Stores a file's contents. Must consume `content` fully before resolving. */
  file(content: AsyncIterable<Uint8Array>, sizeBytes: number): Promise<BlobRef>
  tree(ref: BlobRef, bytes: Uint8Array): Promise<void>
}

export const blobStoreSink = (store: {
  put(source: Uint8Array | AsyncIterable<Uint8Array>, expected?: BlobRef): Promise<BlobRef>
}): NarSink => ({
  file: async (content, sizeBytes) =>
    store.put(sizeBytes <= SMALL_FILE_BYTES ? await collectBytes(content, sizeBytes) : content),
  tree: async (ref, bytes) => void (await store.put(bytes, ref)),
})

/** Throws MESH0210 for a non-canonical NAR or trailing bytes. */
export async function readNar(source: AsyncIterable<Uint8Array>, sink: NarSink): Promise<Entry> {
  const reader = new ByteReader(source)
  try {
    await reader.expect(NAR_MAGIC)
    const entry = await readNode(reader, sink, 0)
    if (!(await reader.isAtEnd())) throw malformedNarError('bytes follow its end')
    return entry
  } finally {
    await reader.close()
  }
}

/** Like `readNar`, but throws MESH0502 if the hash or size differs from `nar`. `where` names the source. */
export async function readVerifiedNar(
  source: AsyncIterable<Uint8Array>,
  sink: NarSink,
  { nar, where }: { readonly nar: NarHashAndSize; readonly where: string },
): Promise<Entry> {
  const hasher = new Hasher()
  let sizeBytes = 0
  async function* hashed(): AsyncGenerator<Uint8Array> {
    for await (const piece of source) {
      hasher.update(piece)
      sizeBytes += piece.byteLength
      if (sizeBytes > nar.sizeBytes)
        throw new MeshError(
          'MESH0502',
          `${where} has more than the expected ${nar.sizeBytes} bytes`,
        )
      yield piece
    }
  }
  const entry = await readNar(hashed(), sink)
  const digest = hasher.digest()
  if (digest !== nar.sha256)
    throw new MeshError('MESH0502', `${where} has the sha256 ${digest}, expected ${nar.sha256}`)
  if (sizeBytes !== nar.sizeBytes)
    throw new MeshError('MESH0502', `${where} has ${sizeBytes} bytes, expected ${nar.sizeBytes}`)
  return entry
}

async function readNode(reader: ByteReader, sink: NarSink, depth: number): Promise<Entry> {
  if (depth > TREE_DEPTH_MAX)
    throw malformedNarError(`it is deeper than ${TREE_DEPTH_MAX} directories`)
  await reader.expect('(')
  await reader.expect('type')
  const type = await reader.word()
  switch (type) {
    case 'regular':
      return readFile(reader, sink)
    case 'symlink': {
      await reader.expect('target')
      const target = await reader.word()
      await reader.expect(')')
      if (target === '' || target.includes('\0')) throw malformedNarError('a link has no target')
      return { kind: 'symlink', target }
    }
    case 'directory':
      return readDirectory(reader, sink, depth)
    default:
      throw malformedNarError(`an entry is a ${JSON.stringify(type)}`)
  }
}

async function readFile(reader: ByteReader, sink: NarSink): Promise<Entry> {
  let word = await reader.word()
  const executable = word === 'executable'
  if (executable) {
    await reader.expect('')
    word = await reader.word()
  }
  // Require `contents` even for an empty file, as Nix writes it; otherwise the NAR would be served with another hash.
  if (word !== 'contents') throw malformedNarError(`a file has ${JSON.stringify(word)}`)
  const sizeBytes = await reader.number(BLOB_BYTES_MAX)
  const ref = await sink.file(reader.content(sizeBytes), sizeBytes)
  await reader.padding(sizeBytes)
  await reader.expect(')')
  return { kind: 'file', ...ref, executable }
}

async function readDirectory(reader: ByteReader, sink: NarSink, depth: number): Promise<Entry> {
  const entries: TreeEntry[] = []
  for (;;) {
    const word = await reader.word()
    if (word === ')') break
    if (word !== 'entry') throw malformedNarError(`a directory has ${JSON.stringify(word)}`)
    if (entries.length >= TREE_ENTRIES_MAX)
      throw malformedNarError(`a directory has more than ${TREE_ENTRIES_MAX} names`)
    await reader.expect('(')
    await reader.expect('name')
    const name = await reader.word()
    const before = entries.at(-1)?.name
    if (!isPathSegment(name)) throw malformedNarError(`${JSON.stringify(name)} is not a file name`)
    if (before !== undefined && compareNames(before, name) >= 0)
      throw malformedNarError(`the name ${JSON.stringify(name)} is not in its order`)
    await reader.expect('node')
    entries.push({ name, entry: await readNode(reader, sink, depth + 1) })
    await reader.expect(')')
  }
  const bytes = encodeTree(entries)
  const ref = refOfBytes(bytes)
  await sink.tree(ref, bytes)
  return { kind: 'dir', ...ref }
}
