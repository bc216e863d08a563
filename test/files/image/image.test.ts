/** Directories as images: which entries are skipped, and how the system and label are detected. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { chmodSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:net'
import { once } from 'node:events'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { after, test } from 'node:test'
import { MeshError } from '../../../src/base/errors.ts'
import { Upload } from '../../../src/client/upload/upload.ts'
import { describeImage } from '../../../src/files/image/describe.ts'
import { ImageRootFs } from '../../../src/files/image/image-root-fs.ts'
import { SkippedFiles } from '../../../src/files/image/skipped-files.ts'
import { readDirectory } from '../../../src/files/image/read-directory.ts'
import type { ReadBlob } from '../../../src/files/materialize.ts'
import type { Entry } from '../../../src/wire/core/tree.ts'
import { elfFile } from '../../formats/elf-file.ts'

const directory = mkdtempSync(join(tmpdir(), 'mesh-image-test-'))
after(() => rmSync(directory, { recursive: true, force: true }))

/** A small root file system, merged as Debian's, with a shell for aarch64. */
function rootOf(name: string): string {
  const root = join(directory, name)
  const write = (path: string, bytes: string | Uint8Array): void => {
    mkdirSync(dirname(join(root, path)), { recursive: true })
    writeFileSync(join(root, path), bytes)
  }
  write('usr/bin/dash', elfFile({ machine: 183, bits: 64, isLittle: true }))
  chmodSync(join(root, 'usr/bin/dash'), 0o755)
  symlinkSync('dash', join(root, 'usr/bin/sh'))
  symlinkSync('usr/bin', join(root, 'bin'))
  write('usr/lib/os-release', 'NAME="Debian GNU/Linux"\nID=debian\nVERSION_ID="12"\n')
  mkdirSync(join(root, 'etc'))
  symlinkSync('/usr/lib/os-release', join(root, 'etc/os-release'))
  write('proc/cpuinfo', 'of a kernel')
  write('dev/null', 'a file where a device should be')
  write('run/lock/x', '')
  mkdirSync(join(root, 'sys'))
  return root
}

async function read(
  root: string,
): Promise<{ entry: Entry; upload: Upload; leftOut: SkippedFiles; read: ReadBlob }> {
  const upload = new Upload()
  const leftOut = new SkippedFiles()
  const options = { skipsUnreadable: false }
  const entry = await readDirectory({ sink: upload.sink, leftOut }, root, options)
  return {
    entry,
    upload,
    leftOut,
    read(ref) {
      const blob = upload.find(ref.digest)
      assert(blob !== undefined)
      return blob.open()
    },
  }
}

test('image: system and label are detected through absolute symlinks inside the image', async () => {
  const { entry, read: reader } = await read(rootOf('arm'))
  const image = await describeImage(reader, entry, undefined)
  assert.equal(image.system, 'aarch64-linux')
  assert.equal(image.label, 'debian-12')
  assert.equal(image.sizeBytes, 4096 + 50)
  assert.equal((await describeImage(reader, entry, 'any')).system, 'any')
})

test('image: contents of /dev, /proc, /run, sockets and pipes are left out and counted', async () => {
  const root = rootOf('odd')
  const server = createServer().listen(join(root, 'etc/socket'))
  await once(server, 'listening')
  execFileSync('mkfifo', [join(root, 'etc/pipe')])
  const { entry, leftOut, read: reader } = await read(root)
  server.close()
  assert.deepEqual(leftOut.counts, { system: 3, socket: 1, pipe: 1 })
  assert.equal(
    leftOut.line?.split(', ').toSorted().join('; '),
    '/proc; 1 pipe; 1 socket; /run and /sys; left out: 3 entries below /dev'
      .split('; ')
      .toSorted()
      .join('; '),
  )
  const rootFs = new ImageRootFs(reader, entry)
  assert.equal((await rootFs.find('/proc'))?.kind, 'dir')
  assert.equal(await rootFs.find('/proc/cpuinfo'), undefined)
  assert.equal(await rootFs.find('/etc/socket'), undefined)
})

test('image: an image without programs requires an explicit system', async () => {
  const root = join(directory, 'data')
  mkdirSync(root)
  writeFileSync(join(root, 'file'), 'x')
  const { entry, read: reader } = await read(root)
  await assert.rejects(
    describeImage(reader, entry, undefined),
    (error) => error instanceof MeshError && error.code === 'MESH0203' && error.hints.length === 2,
  )
})

test("image: a declared system that contradicts the image's programs is rejected", async () => {
  const { entry, read: readBlob } = await read(rootOf('disproved'))
  const systemFor = async (said: string): Promise<string> =>
    (await describeImage(readBlob, entry, said)).system
  assert.equal(await systemFor('aarch64-linux'), 'aarch64-linux')
  assert.equal(await systemFor('any'), 'any')
  await assert.rejects(systemFor('x86_64-linux'), {
    code: 'MESH0203',
    message: 'the programs of the image are for aarch64-linux, not for x86_64-linux',
  })
})

test('image: path lookup handles cyclic, escaping and dangling symlinks', async () => {
  const root = join(directory, 'links')
  mkdirSync(join(root, 'a/b'), { recursive: true })
  symlinkSync('y', join(root, 'x'))
  symlinkSync('x', join(root, 'y'))
  symlinkSync('../../../../a/b/file', join(root, 'a/b/up'))
  symlinkSync('/nowhere', join(root, 'gone'))
  writeFileSync(join(root, 'a/b/file'), 'here')
  const { entry, read: reader } = await read(root)
  const rootFs = new ImageRootFs(reader, entry)
  assert.equal(await rootFs.find('/x'), undefined)
  assert.equal(await rootFs.find('/gone'), undefined)
  assert.equal(await rootFs.find('/a/b/file/below'), undefined)
  assert.equal((await rootFs.find('/a/b/up'))?.kind, 'file')
  assert.equal(Buffer.from((await rootFs.read('/a/b/up', 100)) ?? []).toString(), 'here')
  assert.equal(await rootFs.read('/a/b/up', 3), undefined)
})

test('image: an unreadable file is rejected with a hint, or skipped on request', () => {
  const root = join(directory, 'secret')
  mkdirSync(root)
  writeFileSync(join(root, 'shadow'), 'x', { mode: 0o000 })
  chmodSync(directory, 0o755)
  // Root can read everything, so run the check as another user.
  const isRoot = process.getuid?.() === 0
  const told = execFileSync(process.execPath, [join(import.meta.dirname, 'unreadable.ts'), root], {
    encoding: 'utf8',
    env: {},
    ...(isRoot ? { uid: 65_534, gid: 65_534 } : {}),
  })
  const { code, hints, counts } = JSON.parse(told)
  assert.equal(code, 'MESH0207')
  assert.match(hints.join(), /fakeroot.*--skip-unreadable/)
  assert.deepEqual(counts, { unreadable: 1 })
})

test('image: describing an image fails if a file does not match its digest', async () => {
  const { entry, read: intact } = await read(rootOf('damaged'))
  const damaged: ReadBlob = async function* (ref) {
    for await (const piece of intact(ref))
      yield Buffer.from(
        Buffer.from(piece).toString('latin1').replace('ID=debian', 'ID=ubuntu'),
        'latin1',
      )
  }
  await assert.rejects(describeImage(damaged, entry, undefined), { code: 'MESH0502' })
})
