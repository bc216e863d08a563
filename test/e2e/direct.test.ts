/** Jobs that go straight to slots on workers: what users see of them, and how they survive failures. */
import assert from 'node:assert/strict'
import { existsSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import type { JobOutcome } from '../../src/jobs/port.ts'
import { DirectJobOutcome } from '../../src/wire/api/direct-jobs.ts'
import { openJobClient, scriptJob } from './job-client.ts'
import { joinRoot } from './join-root.ts'
import { freePort, openMesh, tcp, until } from './meshes.ts'
import { printed } from './roots/several-roots.ts'

const WORKER = { role: 'worker', cpus: 2, args: ['--isolation', 'host'] }
/** Only a direct response from a worker contains blobs. */
const isDirect = ({ blobs }: JobOutcome) => blobs !== undefined

test('direct: jobs support logs, failures, cancellation and caching', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const [dev] = await Promise.all([
    mesh.start({ name: 'dev', role: 'client', listen: 'none', parents: [root] }),
    mesh.start({ name: 'w1', ...WORKER, parents: [root] }),
  ])
  const desk = mesh.desk(dev)
  await desk.untilReady('w1')
  const script = (at: number) => `echo log ${at}; echo ${at} > $out`
  {
    await using build = await openJobClient(t, dev)
    const endings = await Array.fromAsync({ length: 20 }, (_, at) =>
      build.run(`n${at}`, script(at)),
    )
    for (const [at, ending] of endings.entries())
      assert.equal(await build.textOf(ending), `${at}\n`)
    assert(endings.filter(isDirect).length > 10)

    const { failure } = await build.run('bad', 'echo broken; exit 3')
    assert.deepEqual([failure?.code, failure?.node], ['MESH0401', 'w1'])
    assert.match(failure?.logTail ?? '', /broken/)

    const pid = join(desk.directory, 'pid')
    const long = build.run('long', `echo $$ > ${pid}; exec sleep 600`)
    const { id } = await desk.untilJob('long', 'building')
    await until('its start', async () => (existsSync(pid) && desk.read('pid') !== '') || undefined)
    assert.match(await printed(desk, 'why', id), /w1/)
    await printed(desk, 'cancel', id)
    assert.equal((await long).outputs, undefined)
    await until(
      'the end of its process',
      async () => !existsSync(`/proc/${desk.read('pid').trim()}`) || undefined,
    )
  }
  const { counts } = await desk.untilRequest('closed', ({ isOpen }) => isOpen === false)
  assert.deepEqual([counts.total, counts.built, counts.failed, counts.cancelled], [22, 20, 1, 1])
  assert.equal((await desk.jobs()).length, 22)
  assert.equal(await printed(desk, 'logs', (await desk.job('n19')).id), 'log 19\n')

  await using other = await openJobClient(t, root, { name: 'colleague' })
  const hit = await other.run('same', script(19))
  assert.deepEqual([hit.cached, await other.textOf(hit)], [true, '19\n'])
})

test('direct: two users share the slots, through a killed worker and a restart of the root', async (t) => {
  await using mesh = await openMesh(t)
  const ofRoot = { name: 'root', role: 'root', isProcess: true, listen: tcp(await freePort()) }
  const root = await mesh.start(ofRoot)
  const below = { parents: [root] }
  const [ann, bob, w1] = await Promise.all([
    mesh.start({ name: 'ann', role: 'client', ...below }),
    mesh.start({ name: 'bob', role: 'client', ...below }),
    mesh.start({ name: 'w1', ...WORKER, ...below, isProcess: true }),
    mesh.start({ name: 'w2', ...WORKER, ...below, listen: 'none' }),
  ])
  await mesh.desk(root).untilReady('ann', 'bob', 'w1', 'w2')
  const over = new AbortController()
  const ended: string[] = []
  const work = async (node: typeof ann) => {
    await using build = await openJobClient(t, node, { name: node.name })
    let count = 0
    const lane = async () => {
      while (!over.signal.aborted) {
        const name = `${node.name}${count++}`
        const ending = await build.run(name, `sleep 0.2; echo ${name} > $out`)
        assert.equal(await build.textOf(ending), `${name}\n`)
        if (isDirect(ending)) ended.push(node.name)
      }
    }
    await Promise.all(Array.from({ length: 8 }, lane)).finally(() => over.abort())
  }
  const working = [work(ann)]
  const untilMore = (...users: string[]) => {
    ended.length = 0
    const hasMore = (user: string) => ended.filter((one) => one === user).length >= 10
    return Promise.race([
      ...working,
      until(`direct jobs of ${users.join()}`, async () => users.every(hasMore) || undefined),
    ])
  }
  try {
    await untilMore('ann')
    working.push(work(bob))
    await untilMore('ann', 'bob')
    await root.kill()
    await mesh.desk(await mesh.start(ofRoot)).untilReady('ann', 'bob', 'w1', 'w2')
    await untilMore('ann', 'bob')
    await w1.kill()
    await untilMore('ann', 'bob')
  } finally {
    over.abort()
  }
  await Promise.all(working)
})

test('direct: a revoked member can no longer run jobs in its slots', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  await joinRoot(mesh, root, { name: 'w1', role: 'worker' })
  await joinRoot(mesh, root, { name: 'dev', role: 'client' })
  const [dev] = await Promise.all([
    mesh.start({ name: 'dev' }),
    mesh.start({ name: 'w1', ...WORKER }),
  ])
  const desk = mesh.desk(root)
  await desk.untilReady('w1', 'dev')
  await using build = await openJobClient(t, dev, { reachesWorkers: false })
  const calls = t.mock.method(build.client, 'json')
  const pid = join(desk.directory, 'pid')
  build
    .run('long', `echo $$ > ${pid}; while [ -e ${pid} ]; do sleep 0.1; done`)
    .catch(() => undefined)
  await until('its start', async () => (existsSync(pid) && desk.read('pid') !== '') || undefined)
  const call = calls.mock.calls.find(({ arguments: [, path] }) => path === '/api/direct-jobs')
  const body = call?.arguments[2]?.body
  assert(body instanceof Buffer)
  const marker = join(desk.directory, 'marker')
  const job = {
    ...JSON.parse(body.toString()),
    derivation: scriptJob('next', `touch ${marker}`).derivation,
  }
  const send = async (more = {}) =>
    (await build.client.send(DirectJobOutcome, 'POST', '/api/direct-jobs', { ...job, ...more }))
      .kind
  assert.equal(await send({ session: 's-0123456789abcdef' }), 'bounced')
  await printed(desk, 'nodes', 'revoke', 'dev')
  assert.equal(DirectJobOutcome.parse(await call?.result).kind, 'lost')
  rmSync(pid)
  assert.match(await send(), /lost|bounced/)
  assert(!existsSync(marker))
})

test('direct: a build that ends while the root restarts still gets its results recorded', async (t) => {
  await using mesh = await openMesh(t)
  const ofRoot = { name: 'root', role: 'root', isProcess: true, listen: tcp(await freePort()) }
  const root = await mesh.start(ofRoot)
  const [dev, worker] = await Promise.all([
    mesh.start({ name: 'dev', role: 'client', parents: [root] }),
    mesh.start({ name: 'w1', ...WORKER, parents: [root], isProcess: true }),
  ])
  const desk = mesh.desk(dev)
  await desk.untilReady('w1')
  const build = await openJobClient(t, dev)
  const gate = join(desk.directory, 'gate')
  const running = build.run('a', `until [ -e ${gate} ]; do sleep 0.1; done; : > $out`)
  await desk.untilJob('a', 'building')
  await root.kill()
  desk.write('gate', '')
  assert(isDirect(await running))
  // Make the client reconnect to the root before the worker does.
  process.kill(worker.pid, 'SIGSTOP')
  await mesh.start(ofRoot)
  await desk.untilReady('dev')
  const calls = t.mock.method(build.client, 'send')
  const closed = build.jobs.queue.close()
  await calls.mock.calls[0]?.result
  process.kill(worker.pid, 'SIGCONT')
  await closed
  const { counts } = await desk.untilRequest('closed', ({ isOpen }) => isOpen === false)
  assert.deepEqual([counts.built, counts.cancelled], [1, 0])
})

test('direct: an early output arrives while its job runs, from the first job on and between two NATs', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const behindNat = { listen: 'none', parents: [root] }
  const [dev, worker] = await Promise.all([
    mesh.start({ name: 'dev', role: 'client', ...behindNat }),
    mesh.start({ name: 'w1', ...WORKER, ...behindNat }),
  ])
  const desk = mesh.desk(dev)
  await desk.untilReady('w1')
  const expected = Array.from({ length: 800_000 }, (_, at) => `${at + 1}\n`).join('')
  for (const node of [dev, worker]) {
    await using build = await openJobClient(t, node, {
      name: node.name,
      reachesWorkers: node === worker,
    })
    const scriptOf = (name: string) => `cd \${out%/*}; seq 800000 >draft; mv draft .early
      until [ -e ${join(desk.directory, node.name)} ]; do sleep 0.1; done; echo ${name} >$out`
    const running: Promise<JobOutcome>[] = []
    for (const name of ['library', 'dependent']) {
      const early = Promise.withResolvers<Buffer>()
      running.push(
        build.jobs.run(scriptJob(name, scriptOf(name)), t.signal, { onEarly: early.resolve }),
      )
      assert((await early.promise).toString() === expected)
    }
    desk.write(node.name, '')
    assert.deepEqual(await Array.fromAsync(running, build.textOf), ['library\n', 'dependent\n'])
  }
})
