/** The action cache and the index of store paths: signatures, replacement, invalidation, eviction and migration. */
import assert from 'node:assert/strict'
import { existsSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import * as z from 'zod'
import { openCacheIndex, type CacheIndex } from '../../../src/node/caches/cache-index.ts'
import { fileDocument } from '../../../src/node/state/documents.ts'
import { signEntries, blobsReferencedBy } from '../../../src/store/caches/built-in.ts'
import { CACHE_DB_OPTIONS, openLevel } from '../../../src/store/open-level.ts'
import type { CachedResult } from '../../../src/store/results/action-cache.ts'
import { isResultWithdrawn, mergeWithdrawals } from '../../../src/store/results/withdrawals.ts'
import { encodeObject } from '../../../src/wire/codec/cbor.ts'
import { BlobRefWire, digestBytes, sha256 } from '../../../src/wire/core/digest.ts'
import {
  countersignResult,
  encodeSignedResult,
  verifySignedResult,
  signResult,
  type ActionResult,
} from '../../../src/wire/jobs/result.ts'
import { CLOCK_SKEW_MS_MAX } from '../../../src/wire/trust/handshake.ts'
import type { Revocation } from '../../../src/wire/trust/trust-fact.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import { until } from '../chunk-support.ts'
import { OWNER, RESULT, signerOf } from '../../wire/samples.ts'
import { log, temporaryDirectory } from '../support.ts'

const BUILDER = signerOf('builder')
const KEEPER = signerOf('keeper')
const JOB = sha256('job')

/** The result's only output is a symlink to `output`. */
function built(action: string, output = action, changes: Partial<ActionResult> = {}) {
  const result: ActionResult = {
    ...RESULT,
    action: sha256(action),
    jobKey: JOB,
    outputs: { out: { kind: 'symlink', target: output } },
    builder: { ...RESULT.builder, peerId: BUILDER.peerId, name: 'w1' },
    ...changes,
  }
  return { result, signed: signResult(result, BUILDER) }
}

async function hits({ actions }: CacheIndex, job = JOB) {
  const found = (await actions.resultsOf([job])).get(job) ?? []
  return found.map(
    ({
      result: {
        outputs: { out },
      },
    }) => out?.kind === 'symlink' && out.target,
  )
}

const logOf = async ({ table }: CacheIndex) => (await table.changes(0, 1_000)).entries
const copy = async (from: CacheIndex, to: CacheIndex) => to.replica.merge(await logOf(from))

/** Roots that share their durable state, and a keeper. */
function newMesh() {
  const directory = temporaryDirectory()
  const { path } = directory
  const clock = new ManualClock()
  const revocations: Revocation[] = []
  const trustState = {
    revocations,
    revocationOf: (id: string) => revocations.find(({ holder }) => holder === id),
  }
  const record = { peerId: KEEPER.peerId, name: 'keeper', roles: [], addresses: [], http: null }
  const nodes = new Map([[KEEPER.peerId, { record, hasIndex: true, isKeeper: true }]])
  const catalog = { current: { root: OWNER.peerId, byId: new Map(), nodes } }
  return {
    path,
    clock,
    revocations,
    async root(name = 'r1', { isConfirmed = true, state = 'state' } = {}) {
      clock.step(1_000)
      const deps = { clock, log, trustState, signer: OWNER, withdrawals: fileDocument(path, state) }
      const index = await openCacheIndex(deps, { data: join(path, name) })
      index.keepers.links = {
        isAlone: () => false,
        ahead: async () => [],
        confirmWrites: async () => isConfirmed,
      }
      return index
    },
    keeper: () =>
      openCacheIndex(
        { clock, log, trustState, catalog, signer: KEEPER },
        { data: join(path, 'keeper') },
      ),
    [Symbol.dispose]: () => directory[Symbol.dispose](),
  }
}

test('action cache: finds results by action, and the latest eight by job, after a restart', async () => {
  using mesh = newMesh()
  const names = Array.from({ length: 40 }, (_, at) => `${at}`)
  {
    await using root = await mesh.root()
    await root.actions.keep(names.map((name) => built(name)))
    await assert.rejects(root.actions.keep([built('x', 'x', { exitCode: 1 })]), {
      code: 'MESH0210',
    })
    await assert.rejects(mesh.root(), { code: 'MESH0105' })
  }
  await using root = await mesh.root()
  await root.table.caches()
  assert.deepEqual(
    [0, root.table.head - 3].map((after) => root.table.changesAtMost(after)),
    [40, 3],
  )
  assert.deepEqual(await hits(root), names.toReversed().slice(0, 8))
  assert.equal(await root.actions.find(sha256('x')), undefined)
  const signed = await root.actions.find(sha256('3'))
  assert.deepEqual(signed && verifySignedResult(signed, { countersigned: true }), built('3').result)
})

test('action cache: a keeper can neither forge a result, nor bring back a replaced one, nor block a key', async () => {
  using mesh = newMesh()
  await using root = await mesh.root()
  await root.actions.keep([built('a', 'old')])
  const [old] = await logOf(root)
  assert(old !== undefined)
  await root.actions.keep([built('a', 'new')])
  const later = { ...old, writtenAtWallMs: old.writtenAtWallMs + 1e9 }
  const forged = ['a', 'b'].map((name) => ({
    ...later,
    key: sha256(name),
    inline: encodeSignedResult(built(name, 'forged').signed),
  }))
  for (const entries of [[old], [later], forged, await signEntries(forged, KEEPER)]) {
    await root.replica.merge(entries)
    assert.deepEqual(await hits(root), ['new'])
    assert.equal((await root.actions.resultsOf([JOB], entries)).get(JOB)?.length, 1)
  }
  await root.actions.keep([built('b')])
  assert.deepEqual(new Set(await hits(root)), new Set(['b', 'new']))
})

test("action cache: a reader verifies the builder's signature too", async () => {
  using mesh = newMesh()
  await using root = await mesh.root()
  await using keeper = await mesh.keeper()
  const { result } = built('wrong')
  await root.actions.keep([built('right'), { result, signed: signResult(result, KEEPER) }])
  await copy(root, keeper)
  assert.deepEqual(await hits(keeper), ['right'])
})

test('action cache: results that a keeper scheduled while cut off from the root stay out of the shared cache', async () => {
  using mesh = newMesh()
  await using root = await mesh.root()
  await using keeper = await mesh.keeper()
  await keeper.actions.keep([built('a')])
  await copy(keeper, root)
  assert.deepEqual([await hits(keeper), await hits(root)], [['a'], []])
})

test('action cache: a root that regains leadership serves its stored results only after a keeper resends them', async () => {
  using mesh = newMesh()
  await using keeper = await mesh.keeper()
  for (const [name, results] of [
    ['r1', [built('a', 'old'), built('b')]],
    ['r2', [built('a', 'new')]],
  ] as const) {
    await using leader = await mesh.root(name)
    await leader.actions.keep(results)
    await copy(leader, keeper)
  }
  await using root = await mesh.root('r1')
  assert.deepEqual([await hits(root), await logOf(root)], [[], []])
  await copy(keeper, root)
  assert.deepEqual(await hits(root), ['new', 'b'])
})

for (const isConfirmed of [false, true])
  test(`action cache: a stale keeper cannot restore a replaced result (other keepers that confirmed: ${isConfirmed ? 'another' : 'none'})`, async () => {
    using mesh = newMesh()
    await using keeper = await mesh.keeper()
    await using first = await mesh.root('r1', { isConfirmed })
    await first.actions.keep([built('a', 'old')])
    await copy(first, keeper)
    await first.actions.keep([built('a', 'new')])
    assert.deepEqual(await hits(first), ['new'])
    await using second = await mesh.root('r2')
    await copy(keeper, second)
    assert.deepEqual(await hits(second), [])
  })

/** Results of separate jobs, which one worker has built one after another. */
const series = (count: number, output: string): CachedResult[] =>
  Array.from({ length: count }, (_, at) =>
    built(`${at}`, output, { jobKey: sha256(`${at}`), endedAtWallMs: (at + 1) * 1e6 }),
  )

async function countHits(
  index: CacheIndex,
  all: readonly CachedResult[],
): Promise<Record<string, number>> {
  const counts: Record<string, number> = {}
  for (const { result } of all)
    for (const output of (await hits(index, result.jobKey)).map(String))
      counts[output] = (counts[output] ?? 0) + 1
  return counts
}

test('action cache: replacements that no keeper confirms cost no other result, and no local cache', async () => {
  using mesh = newMesh()
  await using keeper = await mesh.keeper()
  await using first = await mesh.root('r1', { isConfirmed: false })
  const all = series(300, 'old')
  await first.actions.keep(all)
  await copy(first, keeper)
  const { invalidations } = first.actions
  mesh.clock.step(1_000)
  await first.actions.keep(series(300, 'new').filter((_, at) => at % 2 === 0))
  assert.deepEqual(await countHits(first, all), { old: 150, new: 150 })

  await using second = await mesh.root('r2')
  await copy(keeper, second)
  assert.deepEqual(await countHits(second, all), { old: 150 })
  await second.actions.confirmReplacements()
  await copy(second, keeper)
  assert.deepEqual(await countHits(keeper, all), { old: 150 })
  assert.equal(await keeper.actions.find(sha256('0')), undefined)
  await second.actions.keep(series(1, 'again'))
  await copy(second, keeper)
  assert.deepEqual(await countHits(keeper, all), { old: 150, again: 1 })
  for (const { actions } of [first, second]) assert.equal(actions.invalidations, invalidations)
})

test('action cache: more replacements than the root can list cost other results only in a fail-over before a keeper has them', async () => {
  using mesh = newMesh()
  await using keeper = await mesh.keeper()
  const all = series(1_010, 'old')
  const sample = all.slice(0, 4)
  {
    await using root = await mesh.root('r1', { isConfirmed: false })
    await root.actions.keep(all)
    await copy(root, keeper)
    await root.actions.keep(series(1_010, 'new').filter((_, at) => at !== 2))
  }
  await using restarted = await mesh.root('r1')
  assert.deepEqual(await countHits(restarted, sample), { old: 1, new: 3 })
  await using early = await mesh.root('r2')
  await copy(keeper, early)
  assert.deepEqual(await countHits(early, sample), {})

  await copy(restarted, keeper)
  await restarted.actions.confirmReplacements()
  await using late = await mesh.root('r3')
  await copy(keeper, late)
  assert.deepEqual(await countHits(late, sample), { old: 1, new: 3 })
})

test('action cache: of too many invalidated time ranges, the two nearest are merged', () => {
  const times = [...Array.from({ length: 128 }, (_, at) => at * 1e6), 50e6 + 10]
  const marks = mergeWithdrawals(
    [],
    times.map((ms) => ({ builder: 'w1', sinceWallMs: ms, untilWallMs: ms, atWallMs: 1 })),
  )
  assert.equal(
    marks.reduce((sum, mark) => sum + mark.untilWallMs - mark.sinceWallMs, 0),
    10,
  )
})

test("action cache: invalidating one builder's results for a period holds at keepers, at the next root and after a restore", async () => {
  using mesh = newMesh()
  await using root = await mesh.root()
  await using keeper = await mesh.keeper()
  const usage = { wallMs: 100, cpuMs: 1, maxRssBytes: 1 }
  const results = {
    'ended before': { endedAtWallMs: 999 },
    'ended just then': { endedAtWallMs: 1000 },
    'began just then': { endedAtWallMs: 2100, usage },
    'began after': { endedAtWallMs: 2101, usage },
    'by another': { endedAtWallMs: 1500, builder: { ...built('a').result.builder, name: 'w2' } },
  }
  await root.actions.keep(Object.entries(results).map(([name, more]) => built(name, name, more)))
  await copy(root, keeper)
  const before = root.actions.invalidations
  assert.equal(await root.actions.withdraw('w1', { sinceWallMs: 1000, untilWallMs: 2000 }), 2)
  assert.notEqual(root.actions.invalidations, before)
  await using next = await mesh.root('r2')
  await copy(keeper, next)
  await next.actions.publishWithdrawals()
  await copy(next, keeper)
  await using restored = await mesh.root('r3', { state: 'old backup' })
  await copy(keeper, restored)
  for (const index of [root, next, keeper, restored])
    assert.deepEqual(await hits(index), ['by another', 'began after', 'ended before'])
  assert.equal(next.actions.invalidations, root.actions.invalidations)
})

test("action cache: a worker's invalidated time ranges are merged when there are too many, without affecting others", () => {
  const times = Array.from({ length: 500 }, (_, at) => at * 1e6)
  const marks = mergeWithdrawals(
    [],
    times.map((ms) => ({ builder: 'w1', sinceWallMs: ms, untilWallMs: ms, atWallMs: 1 })),
  )
  assert.equal(marks.length, 128)
  const { result } = built('a')
  for (const endedAtWallMs of times) {
    assert(isResultWithdrawn(marks, { ...result, endedAtWallMs }, 0))
    assert(
      !isResultWithdrawn(
        marks,
        { ...result, endedAtWallMs, builder: { ...result.builder, name: 'w2' } },
        0,
      ),
    )
  }
})

test('action cache: a revocation hides the results since its date, at every replica', async () => {
  using mesh = newMesh()
  await using root = await mesh.root()
  await using keeper = await mesh.keeper()
  await root.actions.keep([
    built('a', 'before', { endedAtWallMs: 9 }),
    built('b', 'since', { endedAtWallMs: 10 }),
  ])
  await copy(root, keeper)
  mesh.revocations.push({
    v: 1,
    mesh: OWNER.peerId,
    issuer: OWNER.peerId,
    atWallMs: 1,
    type: 'revocation',
    holder: BUILDER.peerId,
    name: 'w1',
    by: 'ann',
    reason: '',
    sinceWallMs: 10 + CLOCK_SKEW_MS_MAX,
  })
  for (const index of [root, keeper]) {
    assert.deepEqual(await hits(index), ['before'])
    assert.equal(await index.actions.find(sha256('b')), undefined)
  }
})

test('action cache: evicts the least recently used results', async () => {
  using mesh = newMesh()
  await using root = await mesh.root()
  for (const name of ['used', 'idle', 'young']) {
    await root.actions.keep([built(name)])
    mesh.clock.step(3600_000)
  }
  await root.actions.find(sha256('used'))
  await root.replica.trim({ ...root.cacheSet.own.results, quotaBytes: 2.5 * 4096 })
  assert.deepEqual(await hits(root), ['young', 'used'])
})

test('action cache: databases of version 0.1 give hits at once, migrate, and are deleted', async () => {
  using mesh = newMesh()
  const [actions, objects] = [join(mesh.path, 'r1/actions'), join(mesh.path, 'r1/objects')]
  const names = Array.from({ length: 600 }, (_, at) => `${at}`)
  const hash = '0'.repeat(32)
  const object = { path: `/nix/store/${hash}-a`, closure: { digest: sha256('a'), size: 1 } }
  {
    await using db = await openLevel({ directory: actions, ...CACHE_DB_OPTIONS })
    for (const name of names) {
      const digest = digestBytes(sha256(name))
      const signed = countersignResult(built(name, name, { jobKey: sha256(name) }).signed, OWNER)
      await db.put(
        Buffer.concat([Buffer.from('a'), digest]),
        name === '0' ? Buffer.from('damaged') : encodeSignedResult(signed),
      )
      await db.put(Buffer.concat([Buffer.from('j'), digest]), digest)
    }
    await using paths = await openLevel({ directory: objects, ...CACHE_DB_OPTIONS })
    const Row = z.object({ path: z.string(), closure: BlobRefWire, sequence: z.int() })
    await paths.put(Buffer.from(`o${hash}`), encodeObject(Row, { ...object, sequence: 0 }))
  }
  {
    await using interrupted = await mesh.root()
    assert.equal((await interrupted.actions.resultsOf(names.slice(0, 20).map(sha256))).size, 19)
    await interrupted.actions.keep([built('599', 'new', { jobKey: sha256('599') })])
  }
  await using root = await mesh.root()
  await until(() => !existsSync(actions) && !existsSync(objects))
  await using keeper = await mesh.keeper()
  await copy(root, keeper)
  assert.equal((await keeper.actions.resultsOf(names.map(sha256))).size, 599)
  assert.deepEqual(await hits(keeper, sha256('599')), ['new'])
  assert.deepEqual(await keeper.objects.find([hash]), [object])
  const path = (await logOf(keeper)).find(({ group }) => group === undefined)
  assert.deepEqual(path && blobsReferencedBy(path).blobs, [{ kind: 'dir', ...object.closure }])
})

test('action cache: damage to the database fails no lookup and no write', async () => {
  using mesh = newMesh()
  const all = Array.from({ length: 300 }, (_, at) =>
    built(`${at}`, 'x', { jobKey: sha256(`${at}`) }),
  )
  const fill = async () => {
    await using root = await mesh.root()
    await root.actions.keep(all)
    return (await root.actions.resultsOf(all.map(({ result }) => result.jobKey))).size
  }
  await fill()
  await fill()
  const directory = join(mesh.path, 'r1/caches/index')
  const path = join(directory, readdirSync(directory).find((name) => name.endsWith('.ldb')) ?? '')
  writeFileSync(path, readFileSync(path).fill(0, 10_000, 50_000))
  await fill()
  assert.equal(await fill(), all.length)
})
