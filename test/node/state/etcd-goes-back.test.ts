/** etcd is restored from a snapshot, emptied or copied. Each confirmed write is kept, or no root leads. @tools */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { join } from 'node:path'
import { after, before, mock, suite, test } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import { MeshError } from '../../../src/base/errors.ts'
import { keepAlive } from '../../../src/base/keep-alive.ts'
import { snapshotOf } from '../../../src/node/roots/etcd-state.ts'
import type { Snapshot } from '../../../src/node/state/durable-state.ts'
import { decodeObject } from '../../../src/wire/codec/cbor.ts'
import { JournalRecord } from '../../../src/wire/work/journal-records.ts'
import { temporaryDirectory } from '../../store/support.ts'
import { startEtcd, type Etcd } from '../../support/etcd.ts'
import { lacks, NEWER_ETCD } from '../../support/needs.ts'
import { electOn, standOn } from './elect.ts'

type Root = Awaited<ReturnType<typeof electOn>>

const epoch = (number: number): JournalRecord => ({ type: 'epoch', epoch: number })
const factsIn = ({ facts }: Snapshot): Promise<JournalRecord[]> =>
  Array.fromAsync(facts, (value) => decodeObject(JournalRecord, value, 'fact'))
const append = async ({ state }: Root, number: number): Promise<void> =>
  (await state.openJournal()).append([epoch(number)])
const stored = async ({ keyspace }: Root): Promise<JournalRecord[]> =>
  factsIn(await snapshotOf(keyspace))

for (const { title, programs, skip, bump } of [
  { title: 'etcd', programs: '', skip: lacks('etcd', 'etcdctl'), bump: [] },
  {
    title: 'a newer etcd',
    programs: NEWER_ETCD,
    skip: lacks('a newer etcd'),
    bump: ['--bump-revision=1000000', '--mark-compacted'],
  },
])
  suite(`roots keep all confirmed writes when ${title} is rolled back`, { skip }, () => {
    const stack = new AsyncDisposableStack()
    let path: string
    let etcd: Etcd
    before(async () => {
      stack.use(keepAlive())
      path = stack.use(temporaryDirectory()).path
      etcd = stack.use(await startEtcd(path, { count: 1, programs }))
    })
    after(() => stack.disposeAsync())

    test('after etcd is restored from a snapshot, the leader rewrites its state before it acknowledges further writes', async () => {
      await using root = await electOn(etcd.urls, '/same-term')
      await append(root, 1)
      await root.state.members.write(new Map([['removed', Buffer.of(1)]]))
      const restore = await etcd.snapshot()
      const large = Buffer.alloc(2_500_000, 7)
      await root.state.documents('secrets').write(() => large)
      await root.state.members.write(new Map([['removed', null]]))
      await (await root.state.openJournal()).compact(() => false, [epoch(2)])
      await etcd.kill(0)
      const waiting = append(root, 3)
      assert.deepEqual(
        await factsIn(await root.state.snapshot()),
        [epoch(2)],
        'a backup needs no etcd',
      )
      await restore(...bump)
      await waiting
      const snapshot = await snapshotOf(root.keyspace)
      assert.deepEqual(await factsIn(snapshot), [2, 3].map(epoch))
      assert.deepEqual([snapshot.members.size, snapshot.files.get('secrets')], [0, large])
    })

    test("after an etcd restore, the snapshot's leader yields to the root that has newer state", async () => {
      await using former = await electOn(etcd.urls, '/moved', 'a')
      await append(former, 1)
      const restore = await etcd.snapshot()
      await former[Symbol.asyncDispose]()
      await using leader = await electOn(etcd.urls, '/moved', 'b')
      await append(leader, 2)
      const standing = electOn(etcd.urls, '/moved', 'a')
      await until('the standby', async () => leader.election.state.live.has('a') || undefined)
      await restore(...bump)
      await until('the repair', async () => leader.term.repairCount || undefined)
      await append(leader, 3)
      await leader.election.handOver('a')
      await using next = await standing
      assert.deepEqual(await stored(next), [1, 2, 3].map(epoch))
      assert(next.term.number > leader.term.number)
    })

    test('a root that unknowingly wins the election on stale state is deposed', async () => {
      await using former = await electOn(etcd.urls, '/unaware', 'a')
      await former[Symbol.asyncDispose]()
      const restore = await etcd.snapshot()
      await using leader = await electOn(etcd.urls, '/unaware', 'b')
      await append(leader, 1)
      const cut = mock.method(leader.keyspace.client, 'call', () =>
        Promise.reject(new MeshError('MESH0117', 'cut off')),
      )
      await restore(...bump)
      await using unaware = await electOn(etcd.urls, '/unaware', 'a')
      cut.mock.restore()
      await append(leader, 2)
      await assert.rejects(append(unaware, 9), { code: 'MESH0116' })
      assert.deepEqual(await stored(leader), [1, 2].map(epoch))
    })

    test('the leader restores its state to an emptied etcd before it transfers leadership', async () => {
      await using root = await electOn(etcd.urls, '/emptied')
      await append(root, 1)
      await etcd.control('del', '--prefix', '/emptied/')
      await root.election.handOver('other')
      assert.deepEqual(await stored(root), [epoch(1)])
    })

    test('without a leader, a standby reports why it waits and resumes once a later snapshot is restored', async () => {
      await using root = await electOn(etcd.urls, '/alone')
      const restoreEarly = await etcd.snapshot()
      await append(root, 1)
      // The early snapshot lacks this lease, whose renewal is not due during the test.
      await using standby = standOn(etcd.urls, '/alone', 'other', 3_600)
      const { election } = standby
      await until('the standby', async () => election.state.live.has('other') || undefined)
      const restoreLate = await etcd.snapshot()
      await etcd.kill(0)
      await root[Symbol.asyncDispose]()
      await restoreEarly(...bump)
      await etcd.control('del', '/alone/roots/leader')
      await until('no leader', async () => election.state.leader === undefined || undefined)
      await until('a new lease', async () => election.state.live.has('other') || undefined)
      for (let reads = 0; reads < 2; reads++) await election.changed.wait(60_000)
      assert.equal(election.state.leader, undefined)
      assert.match(election.problem ?? '', /^etcd has gone back .* restore a later snapshot/)
      await restoreLate()
      await etcd.control('del', '/alone/roots/leader')
      await election.won
      assert.equal(election.wentBackTo, undefined)
    })

    test('after the state is copied to an etcd with lower revisions, the next compaction loses no writes', async () => {
      await using copy = await startEtcd(join(path, 'copy'), { count: 1, programs })
      await using root = await electOn(etcd.urls, '/copied')
      await (await root.state.openJournal()).compact(() => false, [epoch(1)])
      const keys = async (one: Etcd): Promise<string> =>
        (await one.control('get', '--prefix', '/copied/', '--keys-only')).stdout
      {
        using _ = spawn(
          join(programs, 'etcdctl'),
          [`--endpoints=${etcd.urls.join()}`, 'make-mirror', '--prefix=/copied/', ...copy.urls],
          { stdio: 'ignore' },
        )
        await until('the copy', async () => (await keys(copy)) === (await keys(etcd)) || undefined)
      }
      {
        await using standby = standOn(copy.urls, '/copied', 'other')
        assert.match(
          await until('the problem', async () => standby.election.problem),
          /copied from another one while root was the leader/,
        )
      }
      await using moved = await electOn(copy.urls, '/copied')
      await (await moved.state.openJournal()).compact(() => true, [epoch(2)])
      await append(moved, 3)
      assert.deepEqual(await stored(moved), [1, 2, 3].map(epoch))
      assert(moved.term.number > root.term.number)
    })
  })
