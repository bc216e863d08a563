/** Tests full disks: a worker's job is retried elsewhere, and a coordinator waits for space instead of losing state. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { rmSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { z } from 'zod'
import { NodeView, Status } from '../../src/wire/api/api.ts'
import { run } from '../../scripts/cluster.ts'
import { reserveSpareSpace } from '../../src/node/process/spare-space.ts'
import { mountTmpfs, openMesh, problem, submitted, until } from './meshes.ts'
import { MESH_NODE } from '../support/programs.ts'

const NO_MOUNT = 'no small file system can be mounted here'

test("full-disk: a job that fills one worker's disk is retried on another", async (t) => {
  await using mesh = await openMesh(t)
  using small = mountTmpfs(join(mesh.directory, 'w1'), 'size=24m')
  if (small === undefined) return t.skip(NO_MOUNT)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const w1 = { name: 'w1', role: 'worker', listen: 'none', cpus: 1, parents: [root] }
  await mesh.start(w1)
  const desk = mesh.desk(root)
  await desk.untilReady('w1')
  const writeGraph = (retries: number): string =>
    desk.write(
      'graph.mesh.toml',
      `mesh = 1
[derivation.big]
builder = "/bin/sh"
args = ["-c", 'head -c 40000000 /dev/zero > $out']
run.retries = ${retries}
[derivation.fits]
builder = "/bin/sh"
args = ["-c", 'echo fits > $out']
`,
    )
  writeGraph(2)
  // With a fast clock, the worker would measure the build and stop it before the disk is full.
  const alone = await desk.mesh('submit', 'graph.mesh.toml', '-k', '--json')
  const { failures, jobs } = submitted(alone)
  assert.deepEqual([alone.code, failures[0]?.code, jobs.built], [73, 'MESH0503', 1], alone.stdout)
  assert.match(failures[0]?.message ?? '', /3 attempts failed.*the disk of w1 is full/)
  await mesh.start({ ...w1, name: 'w2', cpus: 4 })
  await desk.untilReady('w1', 'w2')
  // Force the first attempt onto w1, whichever worker is faster.
  assert.equal((await desk.mesh('drain', 'w2')).code, 0)
  writeGraph(20)
  const following = desk.follow('submit', 'graph.mesh.toml', '--json')
  await until('w1 to have failed', async () => {
    const again = await desk.jobs()
    return again.find(
      ({ name, state, attempts }) =>
        name === 'big' && state !== 'failed' && attempts.some((each) => each.state === 'lost'),
    )
  })
  assert.equal((await desk.mesh('undrain', 'w2')).code, 0)
  const ended = await following.ended
  assert.equal(ended.code, 0, ended.stderr)
  const { attempts } = await desk.job('big')
  assert.deepEqual(
    [attempts[0]?.node, attempts.at(-1)?.node, attempts.at(-1)?.state],
    ['w1', 'w2', 'done'],
  )
  assert.equal(statSync(join(desk.directory, 'result/big')).size, 40_000_000)
})

test('full-disk: a coordinator with a full disk waits for free space', async (t) => {
  await using mesh = await openMesh(t)
  const data = join(mesh.directory, 'root')
  using small = mountTmpfs(data, 'size=24m')
  if (small === undefined) return t.skip(NO_MOUNT)
  const root = await mesh.start({ name: 'root', role: 'root' })
  await mesh.start({ name: 'w1', role: 'worker,store', listen: 'none', cpus: 4, parents: [root] })
  const desk = mesh.desk(root)
  await desk.untilReady('w1')
  const token = (await desk.mesh('token', 'create', '--uses', '2', '--quiet')).stdout.trim()
  await run(MESH_NODE, [
    'join',
    '--data',
    join(mesh.directory, 'stolen'),
    '--name',
    'stolen',
    token,
  ])
  const filler = join(data, 'filler')
  spawnSync('dd', ['if=/dev/zero', `of=${filler}`, 'bs=4096'])
  desk.write(
    'graph.mesh.toml',
    // Too long to fit in the rest of the journal's last page.
    `mesh = 1\n[derivation.a]\nbuilder = "/bin/sh"\nargs = ["-c", 'echo a > $out', "${'x'.repeat(9_000)}"]\n`,
  )
  const following = desk.follow('submit', 'graph.mesh.toml', '--json')
  const status = await until('the owner to tell', async () => {
    const now = await desk.ask(Status, '/api/status')
    return now?.problems.some((text) => text.includes('journal')) === true && now
  })
  assert.match(status.problems.join(), /journal.*no space|journal.*ENOSPC/i)
  const refused = await desk.mesh('nodes', 'revoke', 'stolen', '--json')
  assert.deepEqual([refused.code, problem(refused).code], [73, 'MESH0503'])
  assert.match(problem(refused).message, /^stolen is revoked .* root could not store that: ENOSPC/)
  rmSync(filler)
  const ended = await mesh.advanceUntil(following.ended)
  assert.equal(ended.code, 0, ended.stderr)
  assert.equal((await desk.mesh('nodes', 'revoke', 'stolen')).code, 0)
  // The node measures its disk only now and then.
  await mesh.advanceUntil(
    until(
      'all problems to end',
      async () => (await desk.ask(Status, '/api/status'))?.problems.length === 0,
    ),
  )
})

test('full-disk: a node starts on a full disk using the space that it set aside, and reports an error if it has none', async (t) => {
  await using mesh = await openMesh(t)
  const data = join(mesh.directory, 'n')
  using small = mountTmpfs(data, 'size=40m')
  if (small === undefined) return t.skip(NO_MOUNT)
  const options = { name: 'n', role: 'root,store', listen: 'none', isProcess: true }
  const before = await mesh.start(options)
  const desk = mesh.desk(before)
  desk.write('file', 'kept')
  const cid = (await desk.mesh('put', 'file')).stdout.trim()
  await before.kill()
  const filler = join(data, 'filler')
  const fillUp = (): void => void spawnSync('dd', ['if=/dev/zero', `of=${filler}`, 'bs=4096'])
  fillUp()
  const line = ['run', '--data', data, '--http', '127.0.0.1:0', '--listen', 'none']
  const refused = await run(MESH_NODE, line)
  assert.equal(refused.code, 73, refused.stderr)
  assert.match(
    refused.stderr,
    /error\[MESH0503\]: .*the disk of .*\/n has .* free, too little to start/,
  )

  rmSync(filler)
  await reserveSpareSpace(data)
  assert.equal(statSync(join(data, 'spare')).size, Math.floor(40 * 2 ** 20 * 0.01))
  fillUp()
  const after = await mesh.start(options)
  const there = mesh.desk(after)
  assert.match((await there.mesh('du')).stdout, /full: /)
  assert.equal((await there.mesh('gc')).code, 0)
  assert.equal((await there.mesh('cat', cid)).stdout, 'kept')
})

test('full-disk: a node reports a full disk and takes no jobs until space is freed', async (t) => {
  await using mesh = await openMesh(t)
  const data = join(mesh.directory, 'w1')
  using small = mountTmpfs(data, 'size=48m')
  if (small === undefined) return t.skip(NO_MOUNT)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const w1 = await mesh.start({
    name: 'w1',
    role: 'worker,store',
    listen: 'none',
    cpus: 1,
    parents: [root],
  })
  const [desk, there] = [mesh.desk(root), mesh.desk(w1)]
  await desk.untilReady('w1')
  const filler = join(data, 'filler')
  spawnSync('dd', ['if=/dev/zero', `of=${filler}`, 'bs=1M', 'count=45'])
  there.write('big', Buffer.alloc(4_000_000, 'big'))
  const put = await there.mesh('put', 'big', '--json')
  assert.deepEqual([put.code, problem(put).code], [73, 'MESH0503'], put.stdout)
  const node = await until('w1 to say that it is full', async () => {
    const nodes = await desk.ask(z.array(NodeView), '/api/nodes')
    return nodes?.find(({ name, state }) => name === 'w1' && state === 'full')
  })
  assert.match(node.note, /w1 has [\d.]+ MiB free, and keeps 12 MiB free: [\d.]+ MiB are missing/)
  assert.match((await desk.mesh('nodes')).stdout, /w1 +full .*MiB free/)
  assert.match((await there.mesh('status')).stdout, /! .*w1 has .* missing for new jobs.*: mesh du/)
  desk.write(
    'graph.mesh.toml',
    `mesh = 1\n[derivation.a]\nbuilder = "/bin/sh"\nargs = ["-c", 'echo a > $out']\n`,
  )
  const following = desk.follow('submit', 'graph.mesh.toml', '--json')
  const waiting = await until('the job to wait', async () => {
    const [job] = await desk.jobs()
    return job?.why?.class === 'away' ? job : undefined
  })
  assert.match(waiting.why?.text ?? '', /w1 \(full: .*MiB free/)
  assert.match((await desk.mesh('why', waiting.id)).stdout, /see what fills w1.* mesh du/)
  assert.match((await there.mesh('du')).stdout, /full: .*on its disk; .*free disk space/)
  assert.deepEqual(waiting.attempts, [])
  rmSync(filler)
  const ended = await mesh.advanceUntil(following.ended)
  assert.equal(ended.code, 0, ended.stderr)
})
