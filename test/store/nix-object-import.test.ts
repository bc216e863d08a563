/** Tests the single pass that stores an output of Nix or Guix. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { Hash, hash, randomBytes } from 'node:crypto'
import { linkSync, mkdirSync, readdirSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { systemClock } from '../../src/base/clock.ts'
import { hashingSink, ingest } from '../../src/files/ingest.ts'
import {
  inlineFileWorkers,
  openFileWorkers,
  type FileWorkers,
} from '../../src/files/threads/file-workers.ts'
import { Chunker } from '../../src/formats/fastcdc.ts'
import type { NarScanRequest } from '../../src/formats/nar-scanner.ts'
import { PIECE_BYTES } from '../../src/io/fs/file-io.ts'
import { encodeNix32 } from '../../src/nix/encoding/nix32.ts'
import { openChunkIndex } from '../../src/store/chunks/chunk-index.ts'
import { openFsBlobStore } from '../../src/store/fs-blob-store.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { lacks } from '../support/needs.ts'
import { log, temporaryDirectory } from './support.ts'

async function openLab(context: TestContext, pool = inlineFileWorkers()) {
  const stack = new AsyncDisposableStack()
  context.after(() => stack.disposeAsync())
  const directory = stack.use(temporaryDirectory()).path
  const jobs: string[] = []
  const workers: FileWorkers = stack.use({
    start(name, input, sizeBytes) {
      jobs.push(name)
      return pool.start(name, input, sizeBytes)
    },
    [Symbol.asyncDispose]: () => pool[Symbol.asyncDispose](),
  })
  const options = { directory: join(directory, 'store'), floorBytes: 0 }
  const store = stack.use(await openFsBlobStore({ clock: systemClock(), log, workers }, options))
  const out = join(directory, 'out')
  const put = async (scan: Partial<NarScanRequest> = {}, { path = out, move = false } = {}) => {
    const taken = await store.putNixObject(path, { move, scan: { candidates: [], ...scan } })
    return 'leaked' in taken ? assert.fail(taken.leaked) : taken
  }
  mkdirSync(out)
  return { stack, directory, out, store, workers, jobs, put }
}

const hashPart = (name: string): string => encodeNix32(hash('sha1', name, 'buffer'))

test(
  'store objects: the NAR hash and size are those of nix-store --dump @tools',
  { skip: lacks('nix-build') },
  async (context) => {
    const { out, put } = await openLab(context)
    // Files and directories interleave in the archive, whose order is that of UTF-8 and not of UTF-16.
    for (const name of ['a', 'a.b', 'c/empty', 'B', '\u{1F600}'])
      mkdirSync(join(out, name), { recursive: true })
    for (const name of ['a-', 'a/z', 'b', '\uFFFD']) writeFileSync(join(out, name), name)
    for (const size of [0, 1, 7, 8, 65_535, 65_536, 65_537, PIECE_BYTES + 3])
      writeFileSync(join(out, 'c', `${size}`), randomBytes(size), {
        mode: size % 2 ? 0o755 : 0o644,
      })
    for (let at = 0; at < 700; at++) writeFileSync(join(out, 'B', `${at}`), randomBytes(at))
    linkSync(join(out, 'b'), join(out, 'a/same'))
    symlinkSync('../nowhere', join(out, 'ab'))
    for (const path of [...['ab', 'c/0', 'c/7', 'c/empty'].map((name) => join(out, name)), out]) {
      const nar = execFileSync('nix-store', ['--dump', path], { maxBuffer: 2 ** 26 })
      const entry = await ingest(
        hashingSink(() => undefined),
        path,
      )
      const alsoHash = { algorithm: 'sha512', isArchive: true }
      assert.deepEqual(await put({ alsoHash }, { path, move: path === out }), {
        entry,
        nar: { sha256: sha256(nar), sizeBytes: nar.byteLength },
        references: [],
        otherHash: hash('sha512', nar),
      })
    }
  },
)

test('store objects: a flat hash covers only the contents', async (context) => {
  const { out, put } = await openLab(context)
  const [path, bytes] = [join(out, 'file'), randomBytes(PIECE_BYTES + 5)]
  writeFileSync(path, bytes)
  const { otherHash } = await put({ alsoHash: { algorithm: 'md5', isArchive: false } }, { path })
  assert.equal(otherHash, hash('md5', bytes))
})

test('store objects: references are found in names, links and across pieces, but not across files', async (context) => {
  const { out, put } = await openLab(context)
  const found = ['name', 'link', 'small', 'first', 'middle', 'last'].map(hashPart)
  const [name = '', link = '', small = '', ...split] = found
  mkdirSync(join(out, `${name}-x`))
  symlinkSync(`/nix/store/${link}-x`, join(out, 'link'))
  writeFileSync(join(out, 'small'), small)
  const large = Buffer.alloc(3 * PIECE_BYTES + 40)
  for (const [at, before] of [1, 16, 31].entries())
    large.write(split[at] ?? '', (at + 1) * PIECE_BYTES - before)
  writeFileSync(join(out, 'large'), large)
  const halved = hashPart('halved')
  writeFileSync(join(out, 'x1'), halved.slice(0, 16))
  writeFileSync(join(out, 'x2'), halved.slice(16))
  const { references } = await put({ candidates: [...found, halved, hashPart('absent')] })
  assert.deepEqual(references.toSorted(), found.toSorted())
})

test('store objects: a secret in a name, a link or across pieces keeps every file out of the store', async (context) => {
  const { directory, out, store, put } = await openLab(context)
  const secrets = new Map([
    ['USER', 'ann'],
    ['WORD', 'directory'],
    ['TOKEN', 'token-of-ann'],
  ])
  for (let at = 0; at < 300; at++) writeFileSync(join(out, `${at}`), `ann ${at}`)
  const last = join(out, 'z')
  const openCount = (): number => readdirSync('/proc/self/fd').length
  for (const make of [
    () => mkdirSync(join(last, 'a-token-of-ann')),
    () => symlinkSync('/token-of-ann', join(last, 'link')),
    () => writeFileSync(join(last, 'file'), `${' '.repeat(PIECE_BYTES - 5)}token-of-ann`),
  ]) {
    mkdirSync(last)
    make()
    await store.recovered
    const before = openCount()
    const scan = { candidates: [], secrets }
    assert.deepEqual(await store.putNixObject(out, { move: false, scan }), { leaked: 'TOKEN' })
    assert(openCount() <= before)
    assert.deepEqual([store.stats().count, readdirSync(join(directory, 'store/tmp'))], [0, []])
    rmSync(last, { recursive: true })
  }
  await put({ secrets })
  assert.equal(store.stats().count, 301)
})

test('store objects: a thread reads each file once, and the chunk index gets its list', async (context) => {
  const pool = openFileWorkers({ clock: systemClock(), log })
  const { stack, directory, out, store, workers, jobs, put } = await openLab(context, pool)
  const chunks = stack.use(
    await openChunkIndex({ store, workers, log }, { directory: join(directory, 'chunks') }),
  )
  store.onChunked((list) => chunks.keep(list))
  store.onStored((refs) => {
    for (const ref of refs) chunks.add(ref)
  })
  const bytes = randomBytes(5_000_000)
  writeFileSync(join(out, 'large'), bytes)
  const chunker = new Chunker()
  chunker.add(bytes)
  const expected = { digest: sha256(bytes), size: bytes.byteLength, chunks: chunker.finish() }
  const hashedHere = context.mock.method(Hash.prototype, 'update')
  await put({}, { move: true })
  assert.deepEqual(await chunks.listOf(expected.digest), expected)
  assert.deepEqual([jobs, hashedHere.mock.callCount()], [['take-store-object'], 0])
})
