/** NAR archives, reference scanning and closures, compared with the output of Nix. */
import assert from 'node:assert/strict'
import {
  chmodSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { hashingSink, ingest, type IngestedBlob } from '../../src/files/ingest.ts'
import {
  decodeClosure,
  type NixObject,
  closureOf,
  encodeClosure,
  mergeClosures,
  findRegistrationFile,
} from '../../src/nix/archives/closure.ts'
import { narListingOf } from '../../src/nix/archives/listing.ts'
import { encodeNarString, blobStreamerOf, streamNar, hashNar } from '../../src/nix/archives/nar.ts'
import { readNar } from '../../src/nix/archives/nar-reader.ts'
import { ReferenceScanner, CandidateHashSet } from '../../src/formats/nix-references.ts'
import type { ReadBlob } from '../../src/files/materialize.ts'
import { encodeTree, type Entry } from '../../src/wire/core/tree.ts'
import { sha256, type BlobRef, type Digest } from '../../src/wire/core/digest.ts'
import { openMemoryBlobStore } from '../support/memory-blob-store.ts'

const VECTORS = join(import.meta.dirname, 'vectors')
const nar = readFileSync(join(VECTORS, 'nar/narfix.nar'))

/** Returns an in-memory blob store for reading and writing archives. */
function memory() {
  const store = openMemoryBlobStore()
  const put = (bytes: Uint8Array) => store.put(bytes)
  async function* read({ digest }: BlobRef) {
    yield* inPieces((await store.read(digest, Infinity)) ?? Buffer.alloc(0), 1000)
  }
  return {
    store,
    read,
    sink: {
      file: async (content: AsyncIterable<Uint8Array>) => put(await whole(content)),
      tree: async (_ref: BlobRef, bytes: Uint8Array) => void (await put(bytes)),
    },
  }
}

async function archiveOf(entry: Entry, read: ReadBlob): Promise<Buffer> {
  const parts: Buffer[] = []
  await streamNar(entry, blobStreamerOf(read), async (piece) => void parts.push(Buffer.from(piece)))
  return Buffer.concat(parts)
}

async function* inPieces(bytes: Uint8Array, size: number): AsyncGenerator<Uint8Array> {
  for (let at = 0; at < bytes.byteLength; at += size) yield bytes.subarray(at, at + size)
}

async function whole(pieces: AsyncIterable<Uint8Array>): Promise<Buffer> {
  const parts: Buffer[] = []
  for await (const piece of pieces) parts.push(Buffer.from(piece))
  return Buffer.concat(parts)
}

test('a NAR survives a round trip when read in chunks of any size', async () => {
  const { store, read } = memory()
  const digest = sha256(nar)
  await store.put(nar)
  const big: Entry = { kind: 'file', digest, size: nar.byteLength, executable: true }
  const archive = await archiveOf(big, read)
  for (const size of [1, 7, 64, 100_000])
    assert.deepEqual(await readNar(inPieces(archive, size), store), big)
})

test('the NAR of a directory matches that of nix-store --dump', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'nar-'))
  try {
    // Sorted by bytes: by UTF-16 the last two would change places.
    for (const name of ['a', 'a.b', 'ab', '\ufffd', '\u{1f600}'])
      writeFileSync(join(directory, name), name.repeat(3))
    writeFileSync(join(directory, 'empty'), '')
    chmodSync(join(directory, 'ab'), 0o755)
    chmodSync(join(directory, 'a'), 0o600)
    mkdirSync(join(directory, 'none'))
    symlinkSync('../away', join(directory, 'link'))
    const blobs = new Map<Digest, IngestedBlob>()
    const entry = await ingest(
      hashingSink((blob) => void blobs.set(blob.ref.digest, blob)),
      directory,
    )
    const read = ({ digest }: BlobRef) => blobs.get(digest)?.open() ?? inPieces(nar, 1)
    const { sha256: found, sizeBytes } = await hashNar(entry, blobStreamerOf(read))
    // Expected values from `nix-store --dump`.
    assert.deepEqual(
      [found, sizeBytes],
      ['a65162506a8445ec254afdbee46f1b573a3acaa70c0701826a12149ade2862f4', 1656],
    )
  } finally {
    rmSync(directory, { recursive: true, force: true })
  }
})

test('a NAR listing has the offset of each file', async () => {
  const { read, sink } = memory()
  const file = async (text: string, executable: boolean): Promise<Entry> => ({
    kind: 'file',
    ...(await sink.file(inPieces(Buffer.from(text), 9))),
    executable,
  })
  const folder = async (entries: Readonly<Record<string, Entry>>): Promise<Entry> => {
    const bytes = encodeTree(Object.entries(entries).map(([name, entry]) => ({ name, entry })))
    return { kind: 'dir', ...(await sink.file(inPieces(bytes, 99))) }
  }
  const link: Entry = { kind: 'symlink', target: '../x' }
  const inner = await folder({ tool: await file('#!/bin/sh', true) })
  const entry = await folder({
    bin: inner,
    empty: await folder({}),
    link,
    text: await file('text', false),
  })
  const archive = await archiveOf(entry, read)
  assert.deepEqual(await narListingOf(entry, blobStreamerOf(read)), {
    version: 1,
    root: {
      type: 'directory',
      entries: {
        bin: {
          type: 'directory',
          entries: {
            tool: {
              type: 'regular',
              size: 9,
              executable: true,
              narOffset: archive.indexOf('#!/bin/sh'),
            },
          },
        },
        empty: { type: 'directory', entries: {} },
        link: { type: 'symlink', target: '../x' },
        text: { type: 'regular', size: 4, narOffset: archive.lastIndexOf('text') },
      },
    },
  })
})

test('malformed NARs are rejected', async () => {
  const strings = (...texts: readonly string[]): Buffer => Buffer.concat(texts.map(encodeNarString))
  const file = ['(', 'type', 'regular', 'contents', '', ')']
  const entry = (name: string): string[] => ['entry', '(', 'name', name, 'node', ...file, ')']
  const directory = (...names: readonly string[]): Buffer =>
    strings('nix-archive-1', '(', 'type', 'directory', ...names.flatMap(entry), ')')
  assert.equal((await readNar(inPieces(directory('a', 'b'), 9), memory().store)).kind, 'dir')
  const padded = Buffer.concat([
    Buffer.from([13]),
    Buffer.alloc(7),
    Buffer.from('nix-archive-1xyz'),
  ])
  const refused: [Uint8Array, RegExp][] = [
    [directory('b', 'a'), /not in its order/],
    [directory('a', 'a'), /not in its order/],
    [directory('..'), /not a file name/],
    [directory('a/b'), /not a file name/],
    [directory(''), /not a file name/],
    [directory('a').subarray(0, -8), /ends early/],
    [Buffer.concat([directory('a'), Buffer.alloc(8)]), /bytes follow/],
    [strings('nix-archive-2'), /where "nix-archive-1" belongs/],
    [strings('nix-archive-1', '(', 'type', 'fifo', ')'), /"fifo"/],
    [padded, /not zero/],
    // This archive has a file name that a mesh tree cannot represent.
    [nar, /is not UTF-8/],
  ]
  for (const [bytes, message] of refused)
    await assert.rejects(readNar(inPieces(bytes, 1000), memory().store), message)
})

test('references are found across chunk boundaries, and partial hashes are not', () => {
  const hashes = [
    '8ajmb8c7is67rp94r0z0nnsq4y5g77hg',
    'q2ya35rd4js0r3vb06v635nh8f7dfn6q',
    'df9cq3cczzn98gd294n0n47f8y99j9rs',
  ]
  const text = Buffer.from(
    `${'0'.repeat(40)}${hashes[0]}x /nix/store/${hashes[1]}-name ${hashes[2]?.slice(1)}`,
  )
  for (let size = 1; size < text.byteLength + 1; size++) {
    const scanner = new ReferenceScanner(new CandidateHashSet(hashes))
    for (let at = 0; at < text.byteLength; at += size) scanner.update(text.subarray(at, at + size))
    assert.deepEqual(scanner.found, new Set(hashes.slice(0, 2)), `pieces of ${size}`)
  }
})

test('a closure is encoded as one tree and can be merged with others', async () => {
  const { read, sink } = memory()
  const entry: Entry = { kind: 'file', ...(await sink.file(inPieces(nar, 99))), executable: false }
  const sum = await hashNar(entry, blobStreamerOf(read))
  const path = (letter: string): string => `/nix/store/${letter.repeat(32)}-${letter}`
  const object = (letter: string, ...references: readonly string[]): NixObject => ({
    path: path(letter),
    entry,
    nar: sum,
    references: references.map(path),
  })
  const all = new Map(
    [object('a', 'a', 'b'), object('b', 'c'), object('c'), object('d')].map((each) => [
      each.path,
      each,
    ]),
  )
  const closure = closureOf(all, [path('a')])
  assert.deepEqual([...closure.keys()].toSorted(), [path('a'), path('b'), path('c')])
  const { entry: directory, blobs } = encodeClosure(closure)
  const stored = new Map(blobs.map(([ref, bytes]) => [ref.digest, bytes]))
  const listing = stored.get(directory.digest) ?? nar
  const again = decodeClosure(listing, stored.get(findRegistrationFile(listing).digest) ?? nar)
  assert.deepEqual(again, closure)
  assert.equal(mergeClosures([again, all]).size, 4)
  const other: NixObject = { ...object('b'), entry: { kind: 'symlink', target: 'x' } }
  assert.throws(() => mergeClosures([again, new Map([[other.path, other]])]), { code: 'MESH0405' })
  assert.throws(() => closureOf(again, [path('d')]), { code: 'MESH0206' })
})
