/** Checks a root and a worker that have started on the data of `scripts/released.ts`. */
import assert from 'node:assert/strict'
import { readlinkSync } from 'node:fs'
import { join } from 'node:path'
import { lastJson, run, type Finished } from '../../scripts/cluster.ts'
import { submitted, until, type Daemon, type Mesh } from '../e2e/meshes.ts'
import { PROGRAMS } from '../support/programs.ts'
import { unpackData } from './released.ts'

const GRAPH = `mesh = 1
[derivation.fresh]
builder = "/bin/sh"
args = ["-c", "echo said; cat $in > $out"]
inputs.in = { path = "in" }
sealed = false
`

/** `programs` has the directory of the programs for each part that is not of this version. */
export async function checkStoredMesh(
  mesh: Mesh,
  release: string,
  programs: Partial<Record<'root' | 'worker' | 'client', string>> = {},
): Promise<void> {
  const told = unpackData(release, mesh.directory)
  const root = await mesh.start({
    name: 'root',
    role: 'root',
    args: ['--certificate-life', '3650d'],
    programs: programs.root ?? PROGRAMS,
  })
  const worker = await mesh.start({
    name: 'w1',
    listen: 'none',
    parents: [root],
    args: ['--isolation', 'host', '--feature', 'gate'],
    programs: programs.worker ?? PROGRAMS,
  })
  const desk = mesh.desk(root)
  const client = (daemon: Daemon, ...args: readonly string[]): Promise<Finished> =>
    programs.client === undefined
      ? desk.mesh('--data', daemon.directory, ...args)
      : run(join(programs.client, 'mesh'), args, {
          env: { MESH_SOCKET: daemon.file.socket },
          cwd: desk.directory,
        })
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
}
