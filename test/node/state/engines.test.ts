/** Tests shared by all durable-state engines, and etcd-only tests of terms, limits and quorum loss. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { after, before, suite, test } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import { systemClock } from '../../../src/base/clock.ts'
import { keepAlive } from '../../../src/base/keep-alive.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { EtcdClient } from '../../../src/node/roots/etcd-client.ts'
import { EtcdKeyspace } from '../../../src/node/roots/etcd-space.ts'
import { snapshotOf } from '../../../src/node/roots/etcd-state.ts'
import { localState } from '../../../src/node/roots/local-state.ts'
import type { DurableState } from '../../../src/node/state/durable-state.ts'
import { decodeObject } from '../../../src/wire/codec/cbor.ts'
import { JournalRecord } from '../../../src/wire/work/journal-records.ts'
import { derivation, requestWire } from '../../scheduler/samples.ts'
import { temporaryDirectory } from '../../store/support.ts'
import { startEtcd, type Etcd } from '../../support/etcd.ts'
import { lacks } from '../../support/needs.ts'
import { electOn } from './elect.ts'

const NO_ETCD = lacks('etcd', 'etcdctl')
const epoch = (number: number): JournalRecord => ({ type: 'epoch', epoch: number })
const bytes = (text: string): Uint8Array => Buffer.from(text)
const textsOf = (rows: ReadonlyMap<string, Uint8Array>) =>
  Object.fromEntries([...rows].map(([key, value]) => [key, Buffer.from(value).toString()]))

suite('durable state: the Level and etcd storage engines', () => {
  const stack = new AsyncDisposableStack()
  const { path } = stack.use(temporaryDirectory())
  let etcd: Etcd
  before(async () => {
    stack.use(keepAlive())
    if (!NO_ETCD) etcd = stack.use(await startEtcd(path))
  })
  after(() => stack.disposeAsync())

  const engines: Record<
    string,
    (name: string) => Promise<AsyncDisposable & { state: DurableState }>
  > = {
    async Level(name) {
      mkdirSync(join(path, name, 'identity'), { recursive: true, mode: 0o700 })
      return { state: localState(join(path, name)), async [Symbol.asyncDispose]() {} }
    },
    etcd: (name) => electOn(etcd.urls, `/${name}`),
  }

  for (const [engine, openEngine] of Object.entries(engines)) {
    const tag = engine === 'etcd' ? ' @tools' : ''
    const options = { skip: engine === 'etcd' && NO_ETCD }
    const open = async (name: string) => {
      const opened = new AsyncDisposableStack()
      const { state } = opened.use(await openEngine(name))
      const members = opened.use(await state.openMembers())
      const journal = opened.use(await state.openJournal())
      const replayed = await Array.fromAsync(journal.replay())
      return {
        state,
        members,
        journal,
        replayed,
        [Symbol.asyncDispose]: () => opened.disposeAsync(),
      }
    }

    test(
      `${engine}: the journal preserves order, even for batches above etcd's limits${tag}`,
      options,
      async () => {
        const args = Array.from({ length: 30 }, () => randomBytes(50_000).toString('hex'))
        const large = {
          type: 'accepted',
          request: requestWire('r', [derivation('a', { args })]),
        } as const
        const facts = [epoch(1), large, ...Array.from({ length: 1_000 }, (_, at) => epoch(at + 2))]
        {
          await using first = await open('order')
          assert.deepEqual(first.replayed, [])
          for (const batch of [facts.slice(0, 1), [], facts.slice(1)])
            await first.journal.append(batch)
        }
        await using second = await open('order')
        assert.deepEqual(second.replayed, facts)
        assert.equal(second.journal.length, facts.length)
      },
    )

    test(
      `${engine}: compaction keeps live records and concurrent appends${tag}`,
      options,
      async () => {
        {
          await using first = await open('compaction')
          const { journal } = first
          await journal.append(Array.from({ length: 3_000 }, (_, at) => epoch(at + 1)))
          const compacting = journal.compact(
            (fact) => fact.type === 'epoch' && fact.epoch % 1_000 === 0,
            [epoch(7)],
          )
          for (const number of [8, 9]) await journal.append([epoch(number)])
          await compacting
          await journal.append([epoch(10)])
        }
        await using second = await open('compaction')
        assert.deepEqual(second.replayed, [1_000, 2_000, 3_000, 7, 8, 9, 10].map(epoch))
      },
    )

    test(`${engine}: a set may have a name that occurs in other keys${tag}`, options, async () => {
      await using opened = await openEngine('sets')
      await using sets = opened.state.sets
      await sets.write(new Map([['head/known/', bytes('1')]]))
      assert.deepEqual(textsOf(new Map(await sets.range('head/'))), { 'head/known/': '1' })
    })

    test(
      `${engine}: the last of concurrent writes to a table or document wins${tag}`,
      options,
      async () => {
        {
          await using first = await open('tables')
          const secrets = first.state.documents('secrets')
          assert.equal(secrets.read(), undefined)
          await Promise.all([
            first.members.write(
              new Map([
                ['a', bytes('1')],
                ['b', bytes('1')],
                ['empty', bytes('')],
              ]),
            ),
            first.members.write(
              new Map([
                ['a', bytes('2')],
                ['b', null],
              ]),
            ),
            secrets.write(() => bytes('old')),
            secrets.write(() => bytes('new')),
          ])
          for (let round = 0; round < 12; round++)
            await first.state.documents('machines').write(() => Buffer.alloc(400_000, round))
        }
        await using second = await open('tables')
        assert.deepEqual(textsOf(second.members.rows), { a: '2', empty: '' })
        assert.deepEqual(second.state.documents('secrets').read(), bytes('new'))
        assert.deepEqual(second.state.documents('machines').read(), Buffer.alloc(400_000, 11))
      },
    )

    test(`${engine}: a snapshot is unaffected by later writes${tag}`, options, async () => {
      await using root = await open('snapshot')
      await root.journal.append([epoch(1), epoch(2)])
      await root.members.write(new Map([['a', bytes('1')]]))
      await root.state.documents('secrets').write(() => bytes('kept'))
      const { facts, members, files } = await root.state.snapshot()
      await root.journal.compact(() => false, [epoch(3)])
      await root.members.write(new Map([['a', null]]))
      assert.deepEqual(
        await Array.fromAsync(facts, (value) => decodeObject(JournalRecord, value, 'fact')),
        [epoch(1), epoch(2)],
      )
      assert.deepEqual([textsOf(members), textsOf(files)], [{ a: '1' }, { secrets: 'kept' }])
    })
  }

  const options = { skip: NO_ETCD }
  const stored = async (prefix: string): Promise<string> =>
    (await etcd.control('get', '--prefix', prefix)).stdout

  test(
    "etcd: stores only the live state, encrypted with the root's key @tools",
    options,
    async () => {
      await using root = await electOn(etcd.urls, '/size')
      const journal = await root.state.openJournal()
      for (let round = 1; round <= 50; round++) await journal.append([epoch(round)])
      await journal.compact(() => false, [epoch(50)])
      assert.equal((await stored('/size/journal/')).match(/\/size\/journal\//g)?.length, 2)
      await root.state.documents('secrets').write(() => bytes('a password'))
      assert.doesNotMatch(await stored('/size/'), /password|secrets/)
      using client = new EtcdClient(systemClock(), etcd.urls, {})
      const stranger = new EtcdKeyspace(
        { client, random: systemRandom() },
        { prefix: '/size', seed: randomBytes(32) },
      )
      await assert.rejects(snapshotOf(stranger), { code: 'MESH0112' })
    },
  )

  test(
    'etcd: a former leader cannot write, and its unfinished batch is ignored @tools',
    options,
    async () => {
      await using former = await electOn(etcd.urls, '/fence')
      const journal = await former.state.openJournal()
      await journal.append([epoch(1)])
      await former.term.write([
        { put: `journal/part/0/${'1'.padStart(14, '0')}`, value: Buffer.of(0, 0, 0, 0, 9) },
      ])
      await etcd.control('del', '/fence/roots/leader')
      await using next = await electOn(etcd.urls, '/fence', 'other')
      await assert.rejects(journal.append([epoch(2)]), { code: 'MESH0116' })
      if (!former.term.lost.aborted) await once(former.term.lost, 'abort')
      assert(next.term.number > former.term.number)
      await (await next.state.openJournal()).append([epoch(3)])
      const { facts } = await snapshotOf(next.keyspace)
      assert.deepEqual(
        await Array.fromAsync(facts, (value) => decodeObject(JournalRecord, value, 'fact')),
        [epoch(1), epoch(3)],
      )
    },
  )

  test(
    'etcd: a root that has handed over leadership is listed as restarting even after its etcd lease ends @tools',
    options,
    async () => {
      {
        await using former = await electOn(etcd.urls, '/restart')
        await former.election.handOver('other')
      }
      await using next = await electOn(etcd.urls, '/restart', 'other')
      assert.deepEqual([...next.election.state.restarting], ['root'])
    },
  )

  test(
    'etcd: a former leader cannot transfer leadership, and the current leader stays in place @tools',
    options,
    async () => {
      await using former = await electOn(etcd.urls, '/deposed')
      await etcd.control('del', '/deposed/roots/leader')
      await using next = await electOn(etcd.urls, '/deposed', 'other')
      await assert.rejects(former.election.handOver('third'), { code: 'MESH0116' })
      assert(former.term.lost.aborted)
      assert.doesNotMatch(await stored('/deposed/roots/'), /third|restarting/)
      await next.term.write([{ put: 'proof', value: bytes('of the term') }])
    },
  )

  test(
    'etcd: a leader keeps its term while its main thread is busy for longer than its lease @tools',
    options,
    async () => {
      await using root = await electOn(etcd.urls, '/busy', 'root', 5)
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 7_000)
      await (await root.state.openJournal()).append([epoch(1)])
    },
  )

  test(
    'etcd: without a quorum a change is reported as not stored, and is stored once afterwards @tools',
    options,
    async () => {
      await using root = await electOn(etcd.urls, '/quorum')
      const journal = await root.state.openJournal()
      await Promise.all([etcd.kill(0), etcd.kill(1)])
      const appended = journal.append([epoch(1)])
      await assert.rejects(
        root.state.documents('trust-facts').write(() => bytes('revoked')),
        { code: 'MESH0117' },
      )
      assert.match(await until('the problem', async () => root.election.problem), /^etcd at http/)
      etcd.start(0)
      await appended
      await until('the document', async () =>
        (await snapshotOf(root.keyspace).catch(() => undefined))?.files.get('trust-facts'),
      )
      assert.equal((await Array.fromAsync((await snapshotOf(root.keyspace)).facts)).length, 1)
    },
  )
})
