/** `mesh submit` reads a registered store path only once, and still notices a change to it. */
import assert from 'node:assert/strict'
import { Hash } from 'node:crypto'
import { mkdirSync, readFileSync, renameSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { systemClock } from '../../../src/base/clock.ts'
import { KnownContents } from '../../../src/cli/nix-graph/known-contents.ts'
import { LocalNixStoreReader } from '../../../src/cli/nix-graph/local-nix-store-reader.ts'
import { Upload } from '../../../src/client/upload/upload.ts'
import { bytesOf } from '../../contract/blob-store.ts'
import { temporaryDirectory } from '../../store/support.ts'

const FILE_BYTES = 1_000_000

test('known contents: only new or changed files of a store path are hashed', async (t) => {
  using directory = temporaryDirectory()
  const [path, cache] = [join(directory.path, 'object'), join(directory.path, 'cache')]
  const replace = (name: string, seed: number): void => {
    writeFileSync(join(directory.path, 'new'), bytesOf(FILE_BYTES, seed))
    renameSync(join(directory.path, 'new'), join(path, name))
  }
  mkdirSync(path)
  replace('a', 1)
  replace('b', 2)
  const open = (upload = new Upload()) =>
    new LocalNixStoreReader(upload, new KnownContents(systemClock(), cache))
  const { entry, nar } = await open().content(path)
  let bytes = 0
  const update = Reflect.get(Hash.prototype, 'update')
  t.mock.method(Hash.prototype, 'update', function (this: Hash, piece: Uint8Array) {
    bytes += piece.length
    return Reflect.apply(update, this, [piece])
  })
  /** Returns how many files' worth of bytes were hashed. */
  const read = async (): Promise<number> => {
    bytes = 0
    const upload = new Upload()
    const object = await open(upload).verified('', { path, narSha256: nar.sha256, references: [] })
    assert.deepEqual(object, { path, entry, nar, references: [] })
    assert.equal(upload.blobs.length, 3)
    return Math.floor(bytes / FILE_BYTES)
  }
  assert.deepEqual([await read(), await read()], [4, 0])
  // `nix-store --optimise` replaces a file by an equal one.
  replace('a', 1)
  assert.deepEqual([await read(), await read()], [1, 0])
  const record = join(cache, nar.sha256)
  writeFileSync(record, readFileSync(record, 'utf8').replace('"sizeBytes":2', '"sizeBytes":3'))
  assert.deepEqual([await read(), await read()], [4, 0])
  replace('a', 3)
  await assert.rejects(read(), { code: 'MESH0502' })
  replace('a', 1)
  symlinkSync('a', join(path, 'c'))
  await assert.rejects(read(), { code: 'MESH0502' })
})
