/** Nodes that are restored from a backup of their data directory while the others keep running. */
import assert from 'node:assert/strict'
import { existsSync, readFileSync, renameSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { z } from 'zod'
import { run } from '../../scripts/cluster.ts'
import { Status } from '../../src/wire/api/api.ts'
import { MemberView, TokenView } from '../../src/wire/api/members.ts'
import { releasedPrograms } from '../compat/released.ts'
import { copyDirectory } from '../support/copy-directory.ts'
import { MESH_NODE, PROGRAMS } from '../support/programs.ts'
import { freePort, openMesh, submitted, tcp, until, type Daemon, type Desk } from './meshes.ts'

const WORKER = { role: 'worker,store', listen: 'none', args: ['--isolation', 'host'] }

/** Builds something that no cache has; gives the name of the node that built it. */
async function build(desk: Desk, name: string): Promise<string | undefined> {
  const graph = `mesh = 1
[derivation.${name}]
builder = "/bin/sh"
args = ["-c", "echo ${name} > $out"]
sealed = false
`
  desk.write('graph.mesh.toml', graph)
  const { state } = submitted(await desk.mesh('submit', 'graph.mesh.toml', '--json'))
  assert.deepEqual([state, desk.read(`result/${name}`)], ['done', `${name}\n`])
  return (await desk.job(name)).attempts.at(-1)?.node
}

/** Copies the data of a stopped node; the function that it returns puts the copy back. */
function backUp({ directory }: Daemon): () => void {
  copyDirectory(directory, `${directory}.backup`)
  return () => {
    rmSync(directory, { recursive: true })
    renameSync(`${directory}.backup`, directory)
  }
}

const released = await releasedPrograms()

for (const [title, rootPrograms, workerPrograms] of [
  ['a root gets its running worker of an older release back', PROGRAMS, released],
  ['a root of an older release gets its running worker back', released, PROGRAMS],
] as const)
  test(`restore: after a restore from backup, ${title}`, async (t) => {
    await using mesh = await openMesh(t)
    const options = { name: 'root', role: 'root', listen: tcp(await freePort()) }
    const start = (): Promise<Daemon> => mesh.start({ ...options, programs: rootPrograms })
    let root = await start()
    await root.stop()
    const restore = backUp(root)
    await (await start()).stop()
    root = await start()
    await mesh.start({ ...WORKER, name: 'w1', parents: [root], programs: workerPrograms })
    assert.equal(await build(mesh.desk(root), 'before'), 'w1')
    await root.stop()
    restore()
    assert.equal(await build(mesh.desk(await start()), 'after'), 'w1')
  })

test('restore: a worker reports that it rejects a stale root', async (t) => {
  await using mesh = await openMesh(t)
  const first = await mesh.start({ name: 'root', role: 'root' })
  await first.stop()
  copyDirectory(first.directory, join(mesh.directory, 'copy'))
  const copy = {
    name: 'copy',
    listen: tcp(await freePort()),
    args: ['--name', 'root', '--role', 'root'],
  }
  const stale = await mesh.start(copy)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const worker = await mesh.start({ ...WORKER, name: 'w1', parents: [root, stale] })
  assert.equal(await build(mesh.desk(root), 'before'), 'w1')
  await root.stop()

  const desk = mesh.desk(worker)
  const refusal = async (): Promise<string | undefined> =>
    (await desk.ask(Status, '/api/status'))?.problems.find((text) => text.includes('refuses'))
  assert.match(
    await until('the refusal', refusal),
    /^this node refuses the orders of its parent root, .* restart root$/,
  )
  assert.match(readFileSync(`${worker.directory}.log`, 'utf8'), /orders of the parent refused/)

  await stale.stop()
  assert.equal(await build(mesh.desk(await mesh.start(copy)), 'after'), 'w1')
  assert.equal(await refusal(), undefined)
})

test('restore: a restored root recovers its revocations', async (t) => {
  await using mesh = await openMesh(t)
  const options = { name: 'root', role: 'root', listen: tcp(await freePort()) }
  let root = await mesh.start(options)
  const desk = mesh.desk(root)
  const token = (await desk.mesh('token', 'create', '--uses', '5', '--quiet')).stdout.trim()
  for (const name of ['w1', 'stolen']) {
    const data = join(mesh.directory, name)
    const joined = await run(MESH_NODE, ['join', '--data', data, '--name', name, token])
    assert.equal(joined.code, 0, joined.stderr)
  }
  await root.stop()
  const restore = backUp(root)
  root = await mesh.start(options)
  assert.equal((await desk.mesh('nodes', 'revoke', 'stolen')).code, 0)
  const worker = await mesh.start({ name: 'w1', listen: 'none', args: WORKER.args })
  const facts = join(worker.directory, 'identity/trust-facts')
  await until('w1 to know', async () =>
    existsSync(facts) && readFileSync(facts).includes('stolen') ? true : undefined,
  )
  await root.stop()
  restore()
  await mesh.start(options)
  await until('the token of the revoked member to end', async () => {
    const tokens = await desk.ask(z.array(TokenView), '/api/tokens')
    return tokens?.find(({ state }) => state === 'revoked')
  })
  const members = (await desk.ask(z.array(MemberView), '/api/members')) ?? []
  assert.deepEqual(
    members.filter(({ revoked }) => revoked !== undefined).map(({ name }) => name),
    ['stolen'],
  )
})
