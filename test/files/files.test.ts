/** Round trips between files and trees, and the inputs that `ingest` and `materialize` reject. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import {
  appendFileSync,
  existsSync,
  lstatSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import * as fc from 'fast-check'
import {
  hashingSink,
  ingest,
  type IngestedBlob,
  type IngestOptions,
} from '../../src/files/ingest.ts'
import { materialize, type ReadBlob } from '../../src/files/materialize.ts'
import { encodeCbor } from '../../src/wire/codec/cbor.ts'
import { digestBytes, EMPTY_DIGEST, sha256, type Digest } from '../../src/wire/core/digest.ts'
import { sameEntry, type Entry } from '../../src/wire/core/tree.ts'

function temporaryDirectory(): Disposable & { readonly path: string } {
  const path = mkdtempSync(join(tmpdir(), 'mesh-'))
  return { path, [Symbol.dispose]: () => rmSync(path, { recursive: true, force: true }) }
}

/** Ingests, keeping every blob. */
async function take(path: string, options: IngestOptions = {}) {
  const blobs = new Map<Digest, IngestedBlob>()
  const entry = await ingest(
    hashingSink((blob) => void blobs.set(blob.ref.digest, blob)),
    path,
    options,
  )
  return { entry, blobs, read: readFrom(blobs) }
}

function readFrom(blobs: ReadonlyMap<Digest, IngestedBlob>): ReadBlob {
  return async function* ({ digest, size }) {
    const blob = blobs.get(digest)
    assert(blob !== undefined, `blob ${digest} was not ingested`)
    assert.deepEqual(blob.ref, { digest, size })
    yield* blob.open()
  }
}

function readFixed(blobs: readonly Uint8Array[]): ReadBlob {
  const byDigest = new Map(blobs.map((bytes) => [sha256(bytes), bytes]))
  return async function* ({ digest }) {
    yield byDigest.get(digest) ?? assert.fail()
  }
}

test('files: a directory survives a round trip through ingest and materialize', async () => {
  using source = temporaryDirectory()
  using target = temporaryDirectory()
  mkdirSync(join(source.path, 'in/deep/er'), { recursive: true })
  writeFileSync(join(source.path, 'in/empty'), '')
  writeFileSync(join(source.path, 'in/run'), '#!/bin/sh\n', { mode: 0o755 })
  writeFileSync(join(source.path, 'in/deep/big'), Buffer.alloc(1_500_000, 'x'))
  writeFileSync(join(source.path, 'in/deep/er/ünï ☃'), 'name')
  symlinkSync('../nowhere', join(source.path, 'in/deep/link'))
  symlinkSync('/etc', join(source.path, 'in/etc'))
  const first = await take(join(source.path, 'in'))
  await materialize(first.read, first.entry, join(target.path, 'out'))
  const second = await take(join(target.path, 'out'))
  assert(sameEntry(first.entry, second.entry))
  assert.equal(readlinkSync(join(target.path, 'out/etc')), '/etc')
  assert.equal(statSync(join(target.path, 'out/run')).mode & 0o111, 0o111 & ~process.umask())
  assert.equal(statSync(join(target.path, 'out/deep/big')).mode & 0o111, 0)
  assert.equal(readFileSync(join(target.path, 'out/deep/er/ünï ☃'), 'utf8'), 'name')
})

test('files: a single file or symlink can be ingested and materialized', async () => {
  using directory = temporaryDirectory()
  writeFileSync(join(directory.path, 'file'), 'hello', { mode: 0o700 })
  symlinkSync('file', join(directory.path, 'link'))
  const file = await take(join(directory.path, 'file'))
  assert.deepEqual(file.entry, { kind: 'file', digest: sha256('hello'), size: 5, executable: true })
  const link = await take(join(directory.path, 'link'))
  assert.deepEqual(link.entry, { kind: 'symlink', target: 'file' })
  for (const { entry, read } of [file, link])
    await materialize(read, entry, join(directory.path, `new-${entry.kind}`))
  assert.equal(readFileSync(join(directory.path, 'new-file'), 'utf8'), 'hello')
  assert.equal(readlinkSync(join(directory.path, 'new-symlink')), 'file')
})

test('files: trees with arbitrary names survive a round trip', async () => {
  const name = fc
    .string({ minLength: 1, maxLength: 40, unit: 'grapheme' })
    .filter((text) => !/[/\0]/.test(text) && text !== '.' && text !== '..' && text.isWellFormed())
  const tree = fc.letrec((tie) => ({
    dir: fc.dictionary(
      name,
      fc.oneof({ depthSize: 'small' }, fc.uint8Array({ maxLength: 20 }), tie('dir')),
      { maxKeys: 5 },
    ),
  })).dir
  const write = (path: string, content: unknown): void => {
    if (content instanceof Uint8Array) writeFileSync(path, content)
    else {
      mkdirSync(path)
      for (const [key, child] of Object.entries(content ?? {})) write(join(path, key), child)
    }
  }
  await fc.assert(
    fc.property(tree, async (content) => {
      using directory = temporaryDirectory()
      write(join(directory.path, 'in'), content)
      const { entry, read } = await take(join(directory.path, 'in'))
      await materialize(read, entry, join(directory.path, 'out'))
      assert(sameEntry(entry, (await take(join(directory.path, 'out'))).entry))
    }),
    { numRuns: 50 },
  )
})

test('files: excluded names are left out', async () => {
  using directory = temporaryDirectory()
  for (const path of ['src', 'build/deep', 'src/build'])
    mkdirSync(join(directory.path, path), { recursive: true })
  for (const path of ['a.c', 'a.o', 'src/b.o', 'build/deep/x', 'src/build/y'])
    writeFileSync(join(directory.path, path), path)
  const { entry, read } = await take(directory.path, { exclude: ['*.o', 'build/**'] })
  using target = temporaryDirectory()
  await materialize(read, entry, join(target.path, 'out'))
  assert.deepEqual(
    readdirSync(join(target.path, 'out'), { recursive: true, encoding: 'utf8' }).toSorted(),
    ['a.c', 'build', 'src', 'src/build', 'src/build/y'],
  )
})

test('files: pipes, sockets and devices are rejected with their path', async () => {
  using directory = temporaryDirectory()
  const socket = join(directory.path, 'socket')
  const server = createServer()
  await new Promise<void>((resolve) => void server.listen(socket, resolve))
  await assert.rejects(take(directory.path), { code: 'MESH0207', message: `${socket} is a socket` })
  await new Promise((resolve) => server.close(resolve))
  const pipe = join(directory.path, 'pipe')
  assert.equal(spawnSync('mkfifo', [pipe]).status, 0)
  await assert.rejects(take(directory.path), { code: 'MESH0207', message: `${pipe} is a pipe` })
  await assert.rejects(take('/dev/null'), { code: 'MESH0207', message: '/dev/null is a device' })
  await assert.rejects(take(join(directory.path, 'nothing')), { code: 'MESH0205' })
})

test('files: the error for a non-UTF-8 name includes its directory', async () => {
  using directory = temporaryDirectory()
  writeFileSync(Buffer.concat([Buffer.from(`${directory.path}/`), Buffer.of(0x61, 0xff)]), '')
  await assert.rejects(take(directory.path), (error: Error) => {
    assert.match(error.message, /not UTF-8: "aÿ"/)
    assert.match(error.message, new RegExp(directory.path))
    return true
  })
})

test('files: a file that changes while it is read is an error', async () => {
  using directory = temporaryDirectory()
  const path = join(directory.path, 'growing')
  writeFileSync(path, Buffer.alloc(3_000_000))
  const taking = take(path)
  appendFileSync(path, 'more')
  await assert.rejects(taking, { code: 'MESH0207', message: `${path} changed while it was read` })
  // A change between hashing and sending is detected too.
  const { read, entry } = await take(path)
  writeFileSync(path, 'other')
  await assert.rejects(materialize(read, entry, join(directory.path, 'out')), { code: 'MESH0207' })
  assert.equal(existsSync(join(directory.path, 'out')), false)
})

test('files: materialize overwrites nothing and cleans up after a failure', async () => {
  using directory = temporaryDirectory()
  const out = join(directory.path, 'out')
  const entry: Entry = { kind: 'file', digest: sha256('right'), size: 5, executable: false }
  writeFileSync(out, 'mine')
  await assert.rejects(materialize(readFixed([Buffer.from('right')]), entry, out), {
    code: 'MESH0209',
  })
  assert.equal(readFileSync(out, 'utf8'), 'mine')
  rmSync(out)
  symlinkSync(join(directory.path, 'elsewhere'), out)
  await assert.rejects(materialize(readFixed([Buffer.from('right')]), entry, out), {
    code: 'MESH0209',
  })
  assert.equal(existsSync(join(directory.path, 'elsewhere')), false)
  rmSync(out)
  for (const bytes of ['wrong', 'righ', 'right!', '']) {
    const lying: ReadBlob = async function* () {
      yield Buffer.from(bytes)
    }
    await assert.rejects(materialize(lying, entry, out), { code: 'MESH0502' })
    assert.equal(existsSync(out), false)
  }
})

test('files: malicious trees are rejected without creating any file', async () => {
  using directory = temporaryDirectory()
  const file = { kind: 'file', digest: digestBytes(EMPTY_DIGEST), size: 0, executable: false }
  const link = { kind: 'symlink', target: directory.path }
  const hostile: [string, unknown][][] = [
    [['..', file]],
    [['.', file]],
    [['', file]],
    [['a/b', file]],
    [['../x', file]],
    [['a\0b', file]],
    [['x'.repeat(256), file]],
    [
      ['b', file],
      ['a', file],
    ],
    [
      ['a', link],
      ['a', file],
    ],
    [['a', { ...file, size: -1 }]],
    [['a', { ...file, mode: 0o4755 }]],
    [['a', { kind: 'device', target: 'x' }]],
  ]
  for (const entries of hostile) {
    const bytes = encodeCbor({ v: 1, entries })
    const entry: Entry = { kind: 'dir', digest: sha256(bytes), size: bytes.byteLength }
    await assert.rejects(
      materialize(readFixed([bytes, new Uint8Array()]), entry, join(directory.path, 'out')),
      {
        code: 'MESH0210',
      },
    )
    assert.deepEqual(readdirSync(directory.path), [])
  }
})

test('files: a tree that contains itself through a forged digest is rejected', async () => {
  using directory = temporaryDirectory()
  // A real cycle would need to break sha256, so the forged blob fails verification at the first level.
  const digest = sha256('x')
  const bytes = encodeCbor({
    v: 1,
    entries: [['a', { kind: 'dir', digest: digestBytes(digest), size: 50 }]],
  })
  const lying: ReadBlob = async function* () {
    yield bytes
  }
  await assert.rejects(
    materialize(
      lying,
      { kind: 'dir', digest, size: bytes.byteLength },
      join(directory.path, 'out'),
    ),
    {
      code: 'MESH0502',
    },
  )
})

test('files: a directory that is nested too deeply is rejected', async () => {
  using directory = temporaryDirectory()
  mkdirSync(join(directory.path, ...Array.from({ length: 129 }, () => 'd')), { recursive: true })
  await assert.rejects(take(directory.path), { code: 'MESH0210' })
})

test('files: an abort stops both ingest and materialize', async () => {
  using directory = temporaryDirectory()
  const signal = AbortSignal.abort(new Error('enough'))
  await assert.rejects(take(directory.path, { signal }), /enough/)
  const { entry, read } = await take(directory.path)
  await assert.rejects(materialize(read, entry, join(directory.path, 'out'), { signal }), /enough/)
  assert.throws(() => lstatSync(join(directory.path, 'out')), /ENOENT/)
})
