/** A released version and this one in one mesh, each as the root, on data that the released version left behind. */
import assert from 'node:assert/strict'
import { readFileSync, readlinkSync, realpathSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { test } from 'node:test'
import { lastJson, run, type Finished } from '../../scripts/cluster.ts'
import { openMesh, submitted, until, type Daemon } from '../e2e/meshes.ts'
import { PROGRAMS } from '../support/programs.ts'
import { checkActions, SMALL_LOGS } from '../gateway/reapi/action-cases.ts'
import { invocationHeaders, RemoteClient } from '../gateway/reapi/remote-client.ts'
import { LAST_RELEASE, releasedPrograms, releasesWith, unpackData } from './released.ts'

const GRAPH = `mesh = 1
[derivation.fresh]
builder = "/bin/sh"
args = ["-c", "echo said; cat $in > $out"]
inputs.in = { path = "in" }
sealed = false
`

const ofRelease = await releasedPrograms()

for (const [title, release, old] of [
  ...releasesWith('data').map(
    (of) => [`this version goes on with the data of ${of}`, of, 'client'] as const,
  ),
  ['a worker of the last release builds for a root of this version', LAST_RELEASE, 'worker'],
  ['a worker of this version builds for a root of the last release', LAST_RELEASE, 'root'],
] as const)
  test(`compat: ${title}`, async (t) => {
    await using mesh = await openMesh(t)
    const rootPrograms = old === 'root' ? ofRelease : PROGRAMS
    const workerPrograms = old === 'worker' ? ofRelease : PROGRAMS
    const told = unpackData(release, mesh.directory)
    const root = await mesh.start({
      name: 'root',
      role: 'root',
      args: ['--certificate-life', '3650d'],
      programs: rootPrograms,
    })
    const worker = await mesh.start({
      name: 'w1',
      listen: 'none',
      parents: [root],
      args: ['--isolation', 'host', '--feature', 'gate'],
      programs: workerPrograms,
    })
    const oldHome = realpathSync(dirname(ofRelease))
    for (const [{ pid }, programs] of [
      [root, rootPrograms],
      [worker, workerPrograms],
    ] as const) {
      const isOld = readFileSync(`/proc/${pid}/cmdline`, 'utf8').includes(oldHome)
      assert.equal(isOld, programs === ofRelease)
    }
    const desk = mesh.desk(root)
    /** Use the released client if both nodes run this version, and the current client otherwise. */
    const client = (daemon: Daemon, ...args: readonly string[]): Promise<Finished> =>
      old === 'client'
        ? run(join(ofRelease, 'mesh'), args, {
            env: { MESH_SOCKET: daemon.file.socket },
            cwd: desk.directory,
          })
        : desk.mesh('--data', daemon.directory, ...args)
    const ask = async (daemon: Daemon, ...args: readonly string[]): Promise<unknown> =>
      lastJson(await client(daemon, ...args, '--json'))

    assert.partialDeepStrictEqual(await ask(root, 'members'), told.members)
    assert.partialDeepStrictEqual(await ask(root, 'secret', 'ls'), told.secrets)
    assert.partialDeepStrictEqual(await ask(worker, 'pin'), told.pins)
    const ended = told.requests.filter(({ state }) => state !== 'waiting')
    assert.equal(ended.length, 2)
    assert.partialDeepStrictEqual(await ask(root, 'requests', '--state', 'ended'), ended)
    await ask(root, 'get', told.good.request, '-o', 'got')
    assert.equal(desk.read('got/file'), 'made\n')
    assert.equal(readlinkSync(join(desk.directory, 'got/link')), 'file')

    const stored = `${root.file.http}/ac/${(await desk.job('good')).attempts[0]?.action}`
    await until('the stored result', async () => (await fetch(stored)).ok || undefined)

    // The request that waited for the feature is now built, using the root's stored secret.
    const late = told.requests.find(({ state }) => state === 'waiting')?.id ?? ''
    await desk.untilRequest('done', ({ id, state }) => id === late && state === 'done')
    await ask(root, 'get', late, '-o', 'late')
    assert.equal(desk.read('late').trim(), String('hunter2'.length))

    desk.write('in', 'new\n')
    desk.write('graph.mesh.toml', GRAPH)
    const { request, state, jobs } = submitted(
      await client(root, 'submit', 'graph.mesh.toml', '--json'),
    )
    assert.deepEqual([state, jobs], ['done', { built: 1, cached: 0, failed: 0, cancelled: 0 }])
    assert.equal(desk.read('result/fresh'), 'new\n')
    assert.deepEqual(lastJson(await desk.mesh('requests', '--branch', 'none', '--json')), [])
    assert.equal((await client(root, 'logs', `${request}/fresh`)).stdout, 'said\n')
    assert.partialDeepStrictEqual(await ask(root, 'status'), { v: 1, name: 'root', problems: [] })
  })

test('compat: a worker of the last release runs the actions of this version', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  await mesh.start({
    name: 'w1',
    role: 'worker',
    parents: [root],
    args: SMALL_LOGS,
    programs: ofRelease,
  })
  await using client = new RemoteClient(root.file.http ?? '')
  await checkActions(client)
})

for (const old of ['root', 'relay'])
  test(`compat: with a ${old} of the last release, each action of an invocation gets its own result`, async (t) => {
    await using mesh = await openMesh(t)
    const versionOf = (name: string) => (name === old ? { programs: ofRelease } : {})
    const root = await mesh.start({ name: 'root', role: 'root,store', ...versionOf('root') })
    const parent =
      old === 'root'
        ? root
        : await mesh.start({ name: 'relay', role: 'relay', parents: [root], programs: ofRelease })
    const [dev] = await Promise.all([
      mesh.start({ name: 'dev', role: 'client', parents: [parent] }),
      mesh.start({ name: 'w1', role: 'worker', parents: [root] }),
    ])
    await mesh.desk(dev).untilReady('w1')
    await using client = new RemoteClient(dev.file.http ?? '', invocationHeaders('old'))
    const codes = [0, 3, 0, 4]
    const all = await Promise.all(codes.map((code, at) => client.run(`echo ${at}; exit ${code}`)))
    assert.deepEqual(
      all.map(({ exitCode, stdout }) => [exitCode, stdout]),
      codes.map((code, at) => [code, `${at}\n`]),
    )
  })
