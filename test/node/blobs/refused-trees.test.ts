/** What follows when a node refuses an optional copy. */
import assert from 'node:assert/strict'
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { copyToStoreNode } from '../../../src/node/coordinator/blobs/blob-copier.ts'
import { ANNOUNCE_BYTES_MIN } from '../../../src/wire/core/announcement.ts'
import { encodeTree } from '../../../src/wire/core/tree.ts'
import { bytesOf, refOf } from '../../contract/blob-store.ts'
import { fileEntry } from '../../scheduler/samples.ts'
import { temporaryDirectory } from '../../store/support.ts'
import { mesh, startNode } from '../nodes-here.ts'
import { startChild } from './unannounced.ts'

test('refused trees: a node that has only the listing is no holder', async (t) => {
  const root = await startNode(t, 'root', { roles: 'root' })
  const small = await startChild(t, root, 'small', { flags: ['--quota', '1MiB'] })
  using files = temporaryDirectory()
  mkdirSync(join(files.path, 'tree'))
  const bytes = bytesOf(1_000_000)
  const listing = encodeTree(
    Array.from({ length: 300 }, (_, at) => {
      const name = `${1_000 + at}`.padEnd(200, 'x')
      const content = at === 0 ? bytes : bytes.subarray(0, 1)
      writeFileSync(join(files.path, 'tree', name), content)
      return { name, entry: { kind: 'file', executable: false, ...refOf(content) } as const }
    }),
  )
  assert(listing.byteLength >= ANNOUNCE_BYTES_MIN)
  await mesh({ MESH_DATA: root.directory }, 'put', join(files.path, 'tree'))
  const blobs = small.blobs ?? assert.fail()
  const other = (await startChild(t, root, 'other')).blobs ?? assert.fail()

  const tree = { kind: 'dir', ...refOf(listing) } as const
  const options = { peers: [], optional: { earlierBytes: 0 }, signal: t.signal }
  await assert.rejects(blobs.obtain([tree], options), /would evict too much/)
  await blobs.index.announcer.publish([refOf(bytes.subarray(0, 2))])
  const { peers } = await other.index.locate({ refs: [tree], entries: [], failed: [] }, t.signal)
  assert.deepEqual(
    peers.map(({ name }) => name),
    ['root'],
  )
})

test('refused trees: no holder pushes an optional copy for which the store lacks space', async (t) => {
  const record = (name: string) => ({ peerId: name, name, roles: [], addresses: [], http: null })
  const copy = { entries: [fileEntry('x')], providers: [record('w1')], store: record('s1') }
  const methodsOf = async (isOptional: boolean, lacksSpace: boolean): Promise<string[]> => {
    const methods: string[] = []
    await copyToStoreNode(
      async (_, { method }) => {
        methods.push(method)
        return { ok: false, bytes: 0, message: '', lacksSpace }
      },
      { ...copy, isOptional },
      t.signal,
    )
    return methods
  }
  assert.deepEqual(await methodsOf(true, true), ['pull'])
  assert.deepEqual(await methodsOf(true, false), ['pull', 'push'])
  assert.deepEqual(await methodsOf(false, true), ['pull', 'push'])
})
