/** Importing tar archives as images: every format gives the same tree as the directory, and hostile archives fail. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import {
  closeSync,
  ftruncateSync,
  linkSync,
  mkdirSync,
  mkdtempSync,
  openSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
  writeSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, test } from 'node:test'
import { gzipSync, zstdCompressSync } from 'node:zlib'
import * as fc from 'fast-check'
import { MeshError } from '../../../src/base/errors.ts'
import { encodeFolder, type Folder } from '../../../src/files/folder.ts'
import { FileProgress } from '../../../src/client/submit/image-progress.ts'
import { readArchive } from '../../../src/cli/image/read-archive.ts'
import { ImageSpool } from '../../../src/files/image/spool.ts'
import { Upload } from '../../../src/client/upload/upload.ts'
import { collectBytes } from '../../../src/io/async/collect-bytes.ts'
import { SkippedFiles } from '../../../src/files/image/skipped-files.ts'
import { readDirectory } from '../../../src/files/image/read-directory.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import type { Entry } from '../../../src/wire/core/tree.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import { lacks } from '../../support/needs.ts'
import { legacySave, tarOf as packed } from '../container-image.ts'
import { SILENT } from '../silent-output.ts'
import { END, header } from '../tar-archive.ts'

const directory = mkdtempSync(join(tmpdir(), 'mesh-archive-'))
after(() => rmSync(directory, { recursive: true, force: true }))

const root = join(directory, 'root')
mkdirSync(join(root, 'usr/bin'), { recursive: true })
mkdirSync(join(root, 'empty'))
mkdirSync(join(root, 'proc'))
const LONG = 'n'.repeat(120)
mkdirSync(join(root, LONG, LONG), { recursive: true })
writeFileSync(join(root, LONG, LONG, `${LONG}-ü`), 'deep')
writeFileSync(join(root, 'usr/bin/tool'), '#!/bin/sh\n', { mode: 0o755 })
writeFileSync(join(root, 'big'), Buffer.alloc(300_000, 'abcdefg'))
writeFileSync(join(root, 'none'), '')
linkSync(join(root, 'usr/bin/tool'), join(root, 'usr/bin/hard'))
symlinkSync(`/${LONG}/${LONG}/${LONG}-ü`, join(root, 'link'))
symlinkSync('usr/bin', join(root, 'bin'))

async function* pieces(bytes: Uint8Array, length = 1000): AsyncGenerator<Uint8Array> {
  for (let at = 0; at < bytes.byteLength; at += length) yield bytes.subarray(at, at + length)
}

async function take(
  bytes: Uint8Array,
  length?: number,
  limits?: Parameters<typeof readArchive>[3],
): Promise<{ entry: Entry; upload: Upload; leftOut: SkippedFiles; spool: ImageSpool }> {
  const upload = new Upload()
  const leftOut = new SkippedFiles()
  const spool = new ImageSpool()
  const progress = new FileProgress({ clock: new ManualClock(), stderr: SILENT }, 'read')
  try {
    const { entry } = await readArchive(
      { upload, leftOut, progress, spool },
      pieces(bytes, length),
      { reference: 'x', system: undefined, defaultSystem: 'x86_64-linux' },
      limits,
    )
    return { entry, upload, leftOut, spool }
  } catch (error) {
    spool[Symbol.dispose]()
    throw error
  }
}

const tarOf = (...args: readonly string[]): Buffer =>
  execFileSync('tar', [...args, '-C', root, '-cf', '-', '.'], { maxBuffer: 1 << 26 })

const fromDirectory = readDirectory(
  { sink: new Upload().sink, leftOut: new SkippedFiles() },
  root,
  {
    skipsUnreadable: false,
  },
)

for (const format of ['gnu', 'pax'] as const)
  test(`image-archive: a ${format} archive gives the same tree as its directory`, async () => {
    const { entry, upload, spool } = await take(tarOf(`--format=${format}`))
    using _ = spool
    assert.deepEqual(entry, await fromDirectory)
    const big = readFileSync(join(root, 'big'))
    const blob = upload.find(sha256(big))
    assert(blob !== undefined)
    assert.ok(Buffer.from(await collectBytes(blob.open(), big.byteLength)).equals(big))
  })

test('image-archive: docker save layers are merged in order', async () => {
  const lower = Buffer.concat([
    ...[header('bin/sh', { body: 'shell' }), header('bin/ls', { body: 'list' })],
    ...[header('etc/old/a', { body: 'a' }), header('etc/keep', { body: 'keep' }), END],
  ])
  const upper = Buffer.concat([
    ...[header('bin/.wh.ls', { body: '' }), header('etc/old/b', { body: 'b' })],
    ...[header('etc/old/.wh..wh..opq', { body: '' }), END],
  ])
  const { entry: expected, spool: first } = await take(
    Buffer.concat([
      ...[header('bin/sh', { body: 'shell' }), header('etc/keep', { body: 'keep' })],
      ...[header('etc/old/b', { body: 'b' }), END],
    ]),
  )
  first[Symbol.dispose]()
  const saved = await take(packed(legacySave([lower, upper])))
  using _ = saved.spool
  assert.deepEqual(saved.entry, expected)
  assert.equal(saved.upload.find(sha256('list')), undefined)
  const twice = legacySave([lower, upper, upper])
  twice.delete('2/layer.tar')
  const link = header('2/layer.tar', { type: '2', target: '../1/layer.tar' })
  const linked = await take(Buffer.concat([link, packed(twice)]))
  linked.spool[Symbol.dispose]()
  assert.deepEqual(linked.entry, expected)
})

test("image-archive: a layer's files follow parent symlinks, and its directories replace symlinks", async () => {
  const file = (path: string): Buffer => header(path, { body: 'x' })
  const link = (path: string, target: string): Buffer => header(path, { type: '2', target })
  const tar = (items: readonly Buffer[]): Buffer => Buffer.concat([...items, END])
  const entryOf = async (items: readonly Buffer[]): Promise<Entry> => {
    const { entry, spool } = await take(tar(items))
    spool[Symbol.dispose]()
    return entry
  }
  const [lib, old] = [link('lib', 'usr/lib'), file('usr/lib/old')]
  const others = [link('usr/up', '../../lib'), link('usr/run', '/run'), link('ring', 'ring')]
  const cases: readonly (readonly [upper: Buffer[], merged: Buffer[]])[] = [
    [[file('lib/a/new')], [lib, old, file('usr/lib/a/new')]],
    [[file('usr/up/new')], [lib, old, file('usr/lib/new')]],
    [[file('lib/.wh.old')], [lib, header('usr/lib', { type: '5' })]],
    [[header('same', { type: '1', target: 'lib/old' })], [lib, old, file('same')]],
    [
      [link('own', '/lib'), file('own/new')],
      [lib, old, link('own', '/lib'), file('usr/lib/new')],
    ],
    [[file('usr/run/pid')], [lib, old]],
    [
      [header('lib/', { type: '5' }), file('lib/new')],
      [old, file('lib/new')],
    ],
    [
      [file('.wh.lib'), file('lib/new')],
      [old, file('lib/new')],
    ],
    [[file('ring/new')], [lib, old, header('ring', { type: '5' }), file('ring/new')]],
  ]
  for (const [at, [upper, merged]] of cases.entries()) {
    const saved = [packed(legacySave([tar([lib, old, ...others]), tar(upper)]))]
    assert.deepEqual(await entryOf(saved), await entryOf([...others, ...merged]), `case ${at}`)
  }
})

const sparse = join(directory, 'sparse')
mkdirSync(sparse)
for (const [name, partCount, size] of [
  ['holes', 60, 5_000_000],
  ['hole', 0, 300_000],
  ['start', 1, 4_096],
] as const) {
  const file = openSync(join(sparse, name), 'w')
  for (let at = 0; at < partCount; at += 1)
    writeSync(file, Buffer.alloc(4_096, 1 + at), 0, 4_096, at * 65_536)
  ftruncateSync(file, size)
  closeSync(file)
}

for (const format of ['gnu', 'pax'] as const)
  test(`image-archive: sparse files in ${format} archives are expanded`, async () => {
    const args = [`--format=${format}`, '--sparse', '-C', sparse, '-cf', '-', '.']
    const archive = execFileSync('tar', args, { maxBuffer: 1 << 26 })
    assert(archive.byteLength < 1_000_000, 'tar left out the holes')
    const { entry, spool } = await take(archive)
    using _ = spool
    const to = { sink: new Upload().sink, leftOut: new SkippedFiles() }
    assert.deepEqual(entry, await readDirectory(to, sparse, { skipsUnreadable: false }))
  })

test('image-archive: an invalid sparse map is rejected', async () => {
  for (const body of [
    '1\n0\n99999\n',
    '2\n512\n1\n0\n1\n',
    '-1\n',
    '9999999999\n',
    'x'.repeat(600),
  ]) {
    const pax = ['GNU.sparse.major=1', 'GNU.sparse.realsize=1000', 'GNU.sparse.name=a'].map(record)
    const archive = [
      header('pax', { type: 'x', body: pax.join('') }),
      header('a', { body: body.padEnd(512, '\0') }),
      END,
    ]
    await assert.rejects(take(Buffer.concat(archive)), { code: 'MESH0207' })
  }
})

/** One record of an extended header, which begins with its own length. */
function record(text: string): string {
  const length = text.length + 4
  return `${length > 99 ? length + 1 : length} ${text}\n`
}

test('image-archive: a GNU incremental archive gives the same tree', async () => {
  const { entry, spool } = await take(tarOf('--format=gnu', '-g', join(directory, 'snapshot')))
  using _ = spool
  assert.deepEqual(entry, await fromDirectory)
})

test('image-archive: the ustar prefix and name fields are joined', async () => {
  const place = join(directory, 'ustar')
  mkdirSync(join(place, 'p'.repeat(90), 'q'.repeat(60)), { recursive: true })
  writeFileSync(join(place, 'p'.repeat(90), 'q'.repeat(60), 'file'), 'x')
  const args = ['--format=ustar', '-C', place, '-cf', '-', '.']
  const { entry, spool } = await take(execFileSync('tar', args))
  using _ = spool
  const to = { sink: new Upload().sink, leftOut: new SkippedFiles() }
  assert.deepEqual(entry, await readDirectory(to, place, { skipsUnreadable: false }))
})

for (const [name, compress, skip] of [
  ['gzip', gzipSync, false],
  ['zstd', zstdCompressSync, false],
  ['zstd in frames', inFrames, false],
  ['xz', byProgram('xz'), lacks('xz')],
  ['bzip2', byProgram('bzip2'), lacks('bzip2')],
] as const)
  test(
    `image-archive: ${name} is detected by its magic bytes${name === 'xz' || name === 'bzip2' ? ' @tools' : ''}`,
    { skip },
    async () => {
      const compressed = compress(tarOf('--format=gnu'))
      const { entry, spool } = await take(compressed, 777)
      using _ = spool
      assert.deepEqual(entry, await fromDirectory)
      await refused(compressed.subarray(0, compressed.byteLength - 200), /cannot be read/)
      // Any decompressor error for a corrupt header must become a MeshError.
      for (let at = 4; at < 12; at++) {
        const damaged = Buffer.from(compressed)
        damaged[at] = (damaged[at] ?? 0) ^ 0xff
        await take(damaged).then(
          (taken) => taken.spool[Symbol.dispose](),
          (error: unknown) => assert.ok(error instanceof MeshError, String(error)),
        )
      }
    },
  )

/** Compresses like a parallel compressor: a skippable frame followed by many small frames. */
function inFrames(bytes: Uint8Array): Buffer {
  const frames = [Buffer.from('502a4d1804000000feedbeef', 'hex')]
  for (let at = 0; at < bytes.byteLength; at += 5_000)
    frames.push(zstdCompressSync(bytes.subarray(at, at + 5_000)))
  return Buffer.concat(frames)
}

function byProgram(program: string): (bytes: Uint8Array) => Buffer {
  return (bytes) => execFileSync(program, ['-c'], { input: bytes, maxBuffer: 1 << 26 })
}

async function refused(bytes: Uint8Array, message: RegExp, code = 'MESH0207'): Promise<void> {
  await assert.rejects(take(bytes), (error) => {
    assert.ok(error instanceof MeshError, String(error))
    assert.equal(error.code, code, error.message)
    assert.match(error.message, message)
    return true
  })
}

test('image-archive: paths that escape the root or pass through a symlink are rejected', async () => {
  const file = { body: 'x' }
  await refused(Buffer.concat([header('../etc/passwd', file), END]), /no image may have/)
  await refused(Buffer.concat([header('a/../../b', file), END]), /no image may have/)
  await refused(
    Buffer.concat([header('a', { type: '2', target: '/etc' }), header('a/passwd', file), END]),
    /which is a symbolic link in it/,
  )
  await refused(
    Buffer.concat([header('a', file), header('a/b', file), END]),
    /which is a file in it/,
  )
  await refused(
    Buffer.concat([header('a', { type: '1', target: '../../etc/shadow' }), END]),
    /no image may have/,
  )
  await refused(
    Buffer.concat([header('a', { type: '1', target: 'later' }), header('later', file), END]),
    /does not come before it/,
  )
  await refused(Buffer.concat([header('a', { type: '2' }), END]), /no target/)
  await refused(Buffer.from('this is no archive'.repeat(100)), /not a tar archive/)
  await refused(END, /is empty/)
})

test('image-archive: absolute paths are made relative, and the last duplicate wins', async () => {
  const { entry, leftOut, spool } = await take(
    Buffer.concat([
      header('/etc/name', { body: 'first' }),
      header('./etc/name', { body: 'second', mode: '0000755' }),
      header('dev/tty', { type: '3' }),
      header('etc/tty', { type: '3' }),
      header('etc/log', { type: '6' }),
      header('dev/', { type: '5' }),
      END,
    ]),
  )
  using _ = spool
  const again = await take(
    Buffer.concat([
      header('dev', { type: '5' }),
      header('etc/name', { body: 'second', mode: '0000755' }),
      END,
    ]),
  )
  again.spool[Symbol.dispose]()
  assert.deepEqual(entry, again.entry)
  assert.deepEqual(leftOut.counts, { system: 1, device: 1, pipe: 1 })
})

test('image-archive: the path is found among many unknown pax records', async () => {
  const records = '5 ab\n'.repeat(200_000)
  const { entry, spool } = await take(
    Buffer.concat([
      header('x', { type: 'x', body: `${records}14 path=named\n` }),
      header('not this', { body: 'x' }),
      END,
    ]),
  )
  using _ = spool
  const named = await take(Buffer.concat([header('named', { body: 'x' }), END]))
  named.spool[Symbol.dispose]()
  assert.deepEqual(entry, named.entry)
})

test('image-archive: implicit directories count towards the entry limit', async () => {
  // 127 folders for each name.
  const deep = (at: number): Buffer[] => [
    header('././@LongLink', { type: 'L', body: `${at}${'/d'.repeat(126)}/f\0` }),
    header('f', { type: '2', target: 'x' }),
  ]
  const archive = Buffer.concat([...[1, 2, 3, 4].flatMap(deep), END])
  const { spool } = await take(archive, 1000, { entriesMax: 4 * 128 })
  spool[Symbol.dispose]()
  await assert.rejects(take(archive, 1000, { entriesMax: 4 * 128 - 1 }), { code: 'MESH0211' })
})

test('image-archive: the error for an oversized directory names it', () => {
  const full = (count: number, nameLength: number): Folder =>
    new Map(
      Array.from({ length: count }, (_, at) => [
        String(at).padStart(nameLength, '0'),
        { kind: 'symlink', target: 'x' },
      ]),
    )
  const encode = (folder: Folder) => () =>
    encodeFolder(new Upload(), new Map([['usr', new Map([['lib', folder]])]]))
  const limit = { code: 'MESH0210' }
  assert.throws(encode(full(100_001, 6)), { ...limit, message: /\.\/usr\/lib has 100001 entries/ })
  assert.throws(encode(full(20_000, 250)), { ...limit, message: /\.\/usr\/lib has a listing of / })
})

test('image-archive: a truncated or corrupt archive gives an image or a clean error', async () => {
  const whole = Buffer.concat([
    header('usr/', { type: '5' }),
    header('usr/a', { body: 'a'.repeat(700) }),
    header('././@LongLink', { type: 'L', body: `usr/${'l'.repeat(150)}\0` }),
    header('short', { body: 'b' }),
    header('x', { type: 'x', body: '19 path=usr/umlaut\n' }),
    header('x', { body: 'c' }),
    END,
  ])
  await fc.assert(
    fc.property(
      fc.nat(whole.byteLength),
      fc.array(fc.tuple(fc.nat(whole.byteLength - 1), fc.nat(255)), { maxLength: 4 }),
      async (length, changes) => {
        const bytes = Buffer.from(whole)
        for (const [at, value] of changes) bytes[at] = value
        try {
          const { spool } = await take(bytes.subarray(0, length))
          spool[Symbol.dispose]()
        } catch (error) {
          assert.ok(error instanceof MeshError && error.code.startsWith('MESH02'), String(error))
        }
      },
    ),
    { numRuns: 300 },
  )
})
