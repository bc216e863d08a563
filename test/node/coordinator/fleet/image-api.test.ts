/** Image names at the coordinator: versions, limits, and persistence across restart and compaction. */
import assert from 'node:assert/strict'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { MeshError } from '../../../../src/base/errors.ts'
import { ImageApi } from '../../../../src/node/coordinator/fleet/image-api.ts'
import { openJournal } from '../../../../src/node/coordinator/journal/journal.ts'
import { ImageNameTable, type ImageJournalRecord } from '../../../../src/scheduler/state/images.ts'
import { sha256 } from '../../../../src/wire/core/digest.ts'
import { IMAGES_MAX, type PutImageRequest } from '../../../../src/wire/images/images.ts'
import { peerOf } from '../../../scheduler/samples.ts'
import type { UserCall } from '../../../../src/node/coordinator/calls/user-call.ts'

const order = (content: string, more: Partial<PutImageRequest> = {}): PutImageRequest => ({
  digest: sha256(Buffer.from(content)),
  size: 10,
  system: 'x86_64-linux',
  label: 'debian-12',
  sizeBytes: 1000,
  fileCount: 3,
  from: { peerId: peerOf('dev'), name: 'dev' },
  ...more,
})
const CALL: UserCall = {
  verb: 'POST',
  path: '',
  body: '',
  principal: { user: 'dev/local', roles: ['client'], tags: [] },
  hops: 0,
}

/** An image API on an in-memory table, which collects its journal records. */
class Names {
  readonly images = new ImageNameTable()
  readonly facts: ImageJournalRecord[] = []
  changes = 0
  readonly api = new ImageApi({
    images: this.images,
    wallMs: () => 1_700_000_000_000,
    record: async (fact) => {
      this.facts.push(fact)
      this.images.evolve(fact)
    },
    replicationGoal: { of: () => ({ stores: ['s1'], problem: undefined }) },
    mayUseSecret: (_secret, user) => user === 'ann',
    system: 'x86_64-linux',
    onChange: () => (this.changes += 1),
  })
}

const codeOf = (code: string) => (error: unknown) =>
  error instanceof MeshError && error.code === code

test("image-api: a new tree increments a name's version, and repeating a put changes nothing", async () => {
  const names = new Names()
  const first = await names.api.put('cc', order('one'), CALL)
  assert.deepEqual([first.version, first.by, first.stores], [1, 'dev/local', ['s1']])
  assert.equal((await names.api.put('cc', order('one'), CALL)).version, 1)
  assert.equal(names.facts.length, 1)
  assert.equal((await names.api.put('cc', order('two'), CALL)).version, 2)
  assert.equal(names.api.find('cc').digest, order('two').digest)
  assert.equal((await names.api.put('cc', order('two', { system: 'any' }), CALL)).system, 'any')
  assert.equal(names.changes, 4)
})

test('image-api: equivalent forms of a registry reference find the same image', async () => {
  const { api } = new Names()
  const principal = { ...CALL.principal, roles: ['operator' as const] }
  await api.put('docker.io/library/debian:12', order('one'), { ...CALL, principal })
  assert.partialDeepStrictEqual(api.find('debian:12'), {
    name: 'debian+12',
    reference: 'debian:12',
  })
  assert.throws(() => api.find('debian:13'), {
    message: /"debian:13"/,
    hints: ['did you mean debian:12?', 'list them: mesh image ls'],
  })
  await api.remove('docker://debian:12', CALL)
  assert.deepEqual(api.list(), [])
})

test('image-api: changing the variables or system makes a new version, which other clients may not do', async () => {
  const { api } = new Names()
  await api.put('cc', order('one'), CALL)
  const env = { CC: 'gcc' }
  assert.partialDeepStrictEqual(await api.put('cc', order('one', { env }), CALL), {
    env,
    version: 2,
  })
  assert.partialDeepStrictEqual(await api.put('cc', order('one', { isNew: true }), CALL), {
    env,
    version: 2,
  })
  const principal = { user: 'other/local', roles: ['client'], tags: [] } as const
  for (const more of [{ env: { CC: 'evil' } }, {}, { env, system: 'any' }])
    await assert.rejects(
      api.put('cc', order('one', more), { ...CALL, principal }),
      codeOf('MESH0603'),
    )
})

test('image-api: a put with isNew does not replace a different tree', async () => {
  const names = new Names()
  await names.api.put('cc', order('one'), CALL)
  await names.api.put('cc', order('one', { isNew: true }), CALL)
  await assert.rejects(names.api.put('cc', order('two', { isNew: true }), CALL), codeOf('MESH0604'))
  assert.equal(names.api.find('cc').version, 1)
})

test('image-api: an unknown name gets a suggestion, and a removed name is unknown', async () => {
  const names = new Names()
  assert.throws(
    () => names.api.find('cc'),
    (error) => codeOf('MESH0601')(error) && /no image has a name/.test(hintsOf(error)),
  )
  await names.api.put('debian-12', order('one'), CALL)
  assert.throws(
    () => names.api.find('debain-12'),
    (error) => /did you mean debian-12\?/.test(hintsOf(error)),
  )
  assert.equal((await names.api.remove('debian-12', CALL)).name, 'debian-12')
  assert.deepEqual(names.api.list(), [])
  await assert.rejects(names.api.remove('debian-12', CALL), codeOf('MESH0601'))
})
const hintsOf = (error: unknown): string => (error instanceof MeshError ? error.hints.join() : '')

test('image-api: invalid names and names beyond the limit are rejected', async () => {
  const names = new Names()
  for (const name of ['', 'A', '../x', '__proto__', 'x'.repeat(65)])
    await assert.rejects(names.api.put(name, order('one'), CALL), codeOf('MESH0210'), name)
  for (let at = 0; at < IMAGES_MAX; at++) await names.api.put(`image-${at}`, order('one'), CALL)
  await assert.rejects(names.api.put('one-more', order('one'), CALL), codeOf('MESH0211'))
  assert.equal((await names.api.put('image-7', order('two'), CALL)).version, 2)
})

test('image-api: replaying the journal gives the same names before and after compaction', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'mesh-names-'))
  try {
    const names = new Names()
    await names.api.put('gone', order('one'), CALL)
    await names.api.put('cc', order('one'), CALL)
    await names.api.put('cc', order('two'), CALL)
    await names.api.put('debian', order('three'), CALL)
    await names.api.remove('gone', CALL)
    for (const isCompacted of [false, true]) {
      await using journal = await openJournal({ directory: join(directory, String(isCompacted)) })
      await journal.append(names.facts)
      if (isCompacted)
        await journal.compact(
          (fact) =>
            (fact.type === 'image-set' || fact.type === 'image-removed') &&
            names.images.needs(fact),
        )
      const replayed = new ImageNameTable()
      let count = 0
      for await (const fact of journal.replay()) {
        count += 1
        if (fact.type === 'image-set' || fact.type === 'image-removed') replayed.evolve(fact)
      }
      assert.deepEqual(replayed.list(), names.images.list())
      assert.equal(count, isCompacted ? 2 : 5)
    }
  } finally {
    rmSync(directory, { recursive: true })
  }
})
