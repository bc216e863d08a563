/** `mesh pin`, `unpin`, `du` and `gc` at a real node. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { z } from 'zod'
import { lastJson } from '../../scripts/cluster.ts'
import { GcReport, Pin, Storage } from '../../src/wire/blobs/storage.ts'
import { openMesh } from './meshes.ts'

test('storage: pinned blobs are listed and kept until they are unpinned', async (t) => {
  await using mesh = await openMesh(t)
  const store = await mesh.start({ name: 's1', role: 'root,store', args: ['--quota', '1 GiB'] })
  const other = await mesh.start({
    name: 's2',
    role: 'store',
    parents: [store],
    args: ['--quota', '8 MiB'],
  })
  const [desk, far] = [mesh.desk(store), mesh.desk(other)]
  await desk.untilReady('s2')
  desk.write('tree/deep/file', 'kept\n')
  const put = await desk.mesh('put', 'tree')
  const cid = put.stdout.trim()
  const storage = async (at: typeof desk): Promise<Storage> =>
    Storage.parse(lastJson(await at.mesh('du', '--json')))

  // Pinning on a node that lacks the tree fetches it first.
  const pinned = await far.mesh('pin', cid, '--label', 'release', '--json')
  assert.equal(Pin.parse(lastJson(pinned)).kind, 'dir', pinned.stderr)
  const [pin] = z
    .array(Pin.extend({ cid: z.string() }))
    .parse(lastJson(await far.mesh('pin', '--json')))
  assert.deepEqual([pin?.label, pin?.cid], ['release', cid])
  assert.equal((await storage(far)).classes.pinned.count, 3)
  assert.deepEqual((await storage(desk)).space.quotaBytes, 2 ** 30)
  assert.match((await far.mesh('du')).stdout, /pinned .* 3 blobs/)

  const report = GcReport.parse(lastJson(await far.mesh('gc', '--json')))
  assert.deepEqual([report.evicted.count, report.classes.pinned?.count], [0, 3])
  assert.match(
    (await far.mesh('gc', '--dry-run')).stdout,
    /^would free 0 B.*\nstays: .* pinned, kept until it is unpinned\n/,
  )
  assert.equal((await far.mesh('unpin', cid)).code, 0)
  assert.equal((await storage(far)).classes.pinned.count, 0)
  assert.match((await far.mesh('gc')).stdout, /^freed 0 B.*\nstays: .* recent, used within an hour/)
  const again = await far.mesh('unpin', cid)
  assert.equal(again.code, 5)
  assert.match(again.stderr, new RegExp(`^error\\[MESH0601\\]: .* has no pin of ${cid}\n`))
  const nobody = await far.mesh('pin', `bafkrei${'a'.repeat(52)}`)
  assert.equal(nobody.code, 5)
  // Chunked blobs also count toward the quota.
  for (const name of ['a', 'b']) desk.write(`big/${name}`, name.repeat(5 * 2 ** 20))
  const tooBig = await far.mesh('pin', (await desk.mesh('put', 'big')).stdout.trim())
  assert.equal(tooBig.code, 73, tooBig.stderr)
  assert((await storage(far)).space.usedBytes <= 8 * 2 ** 20)
  assert.equal((await far.mesh('gc', '--free', 'much')).code, 2)
})

test('storage: a full worker moves blobs that a request still needs to a store node', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const options = { name: 'w1', role: 'worker', listen: 'none', cpus: 2, parents: [root] }
  const w1 = await mesh.start({ ...options, args: ['--quota', '8 MiB'] })
  const desk = mesh.desk(root)
  await desk.untilReady('w1')
  const count = 12
  const job = (at: number): string => `[derivation.j${at}]
builder = "/bin/sh"
args = ["-c", "echo ${at} > $out; head -c 1000000 /dev/zero >> $out"]
`
  // The last job needs the first output, which has moved to the store node by then.
  const last = `[derivation.last]
builder = "/bin/sh"
args = ["-c", "head -n 1 $first > $out"]
inputs.first = { output = "j0" }
inputs.other = { output = "j${count - 1}" }
`
  const jobs = Array.from({ length: count }, (_, at) => job(at)).join('')
  desk.write('graph.mesh.toml', `mesh = 1\n${jobs}${last}`)
  const ended = await desk.mesh('submit', 'graph.mesh.toml', '--json', '-A', 'last', ...all(count))
  assert.equal(ended.code, 0, ended.stderr)
  assert.equal(desk.read('result/last'), '0\n')
  const { space } = Storage.parse(lastJson(await mesh.desk(w1).mesh('du', '--json')))
  assert(space.usedBytes < count * 1_000_000, `${space.usedBytes} bytes are used`)
})

const all = (count: number): string[] =>
  Array.from({ length: count }, (_, at) => ['-A', `j${at}`]).flat()
