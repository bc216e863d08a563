/** Daemons that cannot start, clients without a daemon, and peers that are not admitted. */
import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { cpSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { mkdir } from 'node:fs/promises'
import { createServer } from 'node:net'
import { once } from 'node:events'
import { join } from 'node:path'
import { test } from 'node:test'
import { cleanEnv, run, type Finished } from '../../scripts/cluster.ts'
import { Status } from '../../src/wire/api/api.ts'
import { Workplace } from '../cli/mesh-process.ts'
import { openMesh, problem, tcp, until, type Desk } from './meshes.ts'
import { startNode } from '../support/hosted-programs.ts'
import { MESH_NODE } from '../support/programs.ts'

type Refusal = Pick<Finished, 'code' | 'stderr'>

const argvOf = (directory: string, ...more: readonly string[]): string[] => [
  ...['run', '--data', directory, '--http', '127.0.0.1:0'],
  ...(more.includes('--listen') ? [] : ['--listen', 'none']),
  ...more,
]

/** Starts a daemon that is expected to fail, and returns its exit code and stderr. */
async function refuse(directory: string, ...more: readonly string[]): Promise<Refusal> {
  const log = `${directory}.refusal-${randomUUID()}`
  const argv = argvOf(directory, ...more)
  const ended = await startNode({ argv, env: cleanEnv(), log })
  assert('code' in ended, 'it started')
  return { code: ended.code, stderr: Buffer.from(ended.stderr).toString() }
}

function told({ code, stderr }: Refusal, exit: number, error: string, text: RegExp): void {
  assert.deepEqual([code, /^error\[(MESH\d+)\]/m.exec(stderr)?.[1]], [exit, error], stderr)
  assert.match(stderr, text)
}

test('bad-starts: a client without a daemon exits with 69', async () => {
  using work = new Workplace()
  work.write('graph.mesh.toml', 'mesh = 1\n[derivation.a]\nbuilder = "/bin/sh"\n')
  for (const command of [['status'], ['submit', 'graph.mesh.toml'], ['run', '--', 'true']]) {
    const ended = await work.mesh('--json', ...command)
    assert.deepEqual(
      [ended.code, problem(ended).code],
      [69, 'MESH0101'],
      `${command.join()} ${ended.stderr}`,
    )
  }
  assert.equal((await work.mesh('explain', 'MESH0101')).code, 0)
})

test('bad-starts: data from a newer version is rejected', async (t) => {
  await using mesh = await openMesh(t)
  const data = join(mesh.directory, 'newer')
  await mkdir(join(data, 'store'), { recursive: true })
  writeFileSync(join(data, 'store', 'format'), '99\n')
  told(await refuse(data), 78, 'MESH0106', /format "99".*knows 1/)
  // The data is left unchanged.
  assert.equal(readFileSync(join(data, 'store', 'format'), 'utf8'), '99\n')
})

/** Corrupts a Level database by deleting its manifest. */
function breakLevel(directory: string): void {
  const manifest = readdirSync(directory).find((name) => name.startsWith('MANIFEST-'))
  rmSync(join(directory, manifest ?? ''))
}

test('bad-starts: damaged caches are rebuilt, and other damage is reported with advice', async (t) => {
  await using mesh = await openMesh(t)
  const { directory, ...first } = await mesh.start({ name: 'root', role: 'root' })
  await first.stop()
  for (const cache of ['caches/index', 'store/chunks', 'store/index'])
    breakLevel(join(directory, cache))
  const again = await mesh.start({ name: 'root', role: 'root' })
  await again.stop()

  for (const name of ['members', 'journal']) {
    const path = join(directory, name)
    cpSync(path, `${path}.whole`, { recursive: true })
    for (const damage of [breakLevel, emptyCurrent, loseCurrent]) {
      damage(path)
      const ended = await refuse(directory)
      told(ended, 78, 'MESH0109', new RegExp(`${path}: the .* damaged: [\\s\\S]*help: .*backup`))
      assert.doesNotMatch(ended.stderr, /a bug|^ +at /m)
      rmSync(path, { recursive: true })
      cpSync(`${path}.whole`, path, { recursive: true })
    }
  }
  for (const name of ['identity/trust-facts', 'store/format']) {
    const path = join(directory, name)
    writeFileSync(path, '', { mode: 0o600 })
    told(await refuse(directory), 78, 'MESH0109', new RegExp(`${path}: `))
    rmSync(path)
  }
})
const emptyCurrent = (directory: string): void => writeFileSync(join(directory, 'CURRENT'), '')
const loseCurrent = (directory: string): void => rmSync(join(directory, 'CURRENT'))

test('bad-starts: an address in use is reported', async (t) => {
  await using mesh = await openMesh(t)
  const other = createServer().listen(0, '127.0.0.1')
  await once(other, 'listening')
  const address = other.address()
  assert(typeof address === 'object' && address !== null)
  try {
    const http = await refuse(join(mesh.directory, 'a'), '--http', `127.0.0.1:${address.port}`)
    told(http, 69, 'MESH0103', new RegExp(`127\\.0\\.0\\.1:${address.port}`))
    const peers = await refuse(join(mesh.directory, 'b'), '--listen', tcp(address.port))
    told(peers, 69, 'MESH0103', new RegExp(String(address.port)))
  } finally {
    other.close()
  }
})

test('bad-starts: a second daemon on the same data directory is refused', async (t) => {
  await using mesh = await openMesh(t)
  const args = ['--log-format', 'pretty']
  const first = await mesh.start({ name: 'first', role: 'root', isProcess: true, args })
  const shown = readFileSync(`${first.directory}.log`, 'utf8')
  assert.match(shown, /^\[[\d:.]+\] INFO: host opened /m)
  assert.doesNotMatch(shown, /warning/i)
  const second = await run(MESH_NODE, argvOf(first.directory))
  told(second, 69, 'MESH0105', new RegExp(`pid ${first.pid}`))
  const desk = mesh.desk(first)
  assert.equal((await desk.mesh('status')).code, 0, 'the first one is not disturbed')
})

test('bad-starts: a node that has not joined a mesh refuses to listen externally', async (t) => {
  await using mesh = await openMesh(t)
  const parent = ['--parent', tcp(1)]
  const ended = await refuse(join(mesh.directory, 'open'), ...parent, '--http', '0.0.0.0:0')
  told(ended, 2, 'MESH0107', /mesh-node join TOKEN here/)
})

/** Returns the node's error for its parent connection. */
async function parentError(desk: Desk): Promise<string> {
  return until('the parent to be tried', async () => {
    const status = await desk.ask(Status, '/api/status')
    assert.equal(status?.root.connected, false)
    return status?.parents[0]?.error ?? undefined
  })
}

test('bad-starts: either side refuses a peer that is not in --allow', async (t) => {
  await using mesh = await openMesh(t)
  const someone = await mesh.start({ name: 'someone', role: 'root' })
  const closed = await mesh.start({
    name: 'closed',
    role: 'root',
    args: ['--allow', someone.file.peerId],
  })
  const worker = { role: 'worker,store', listen: 'none' }
  const [address = ''] = closed.file.listen
  const stranger = await mesh.start({ name: 'stranger', ...worker, args: ['--parent', address] })
  assert.match(
    await parentError(mesh.desk(stranger)),
    /: the node there does not admit this one, 12D3KooW/,
  )

  // The root would admit the worker, but the worker allows only another root.
  const transport = someone.file.listen[0]?.replace(/\/p2p\/.*/, '') ?? ''
  const picky = await mesh.start({
    name: 'picky',
    ...worker,
    args: ['--parent', transport, '--allow', closed.file.peerId],
  })
  assert.match(
    await parentError(mesh.desk(picky)),
    /this node has joined no mesh, and does not admit 12D3KooW/,
  )
  for (const root of [closed, someone]) {
    const desk = mesh.desk(root)
    assert.deepEqual(
      (await desk.untilReady(root.name)).map(({ name }) => name),
      [root.name],
    )
  }
})
