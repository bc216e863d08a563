/** What a node does for its service manager and its users, without one: sockets, late addresses, and parents that return. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { existsSync, mkdirSync, statSync, watch } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { uninstall } from '../../src/node/program/setup/uninstall.ts'
import { Status } from '../../src/wire/api/api.ts'
import { MESH_NODE } from '../support/programs.ts'
import { freePort, openMesh, tcp, until } from './meshes.ts'

test('service: an address that is not there yet is a temporary error under systemd', async (t) => {
  await using mesh = await openMesh(t)
  const start = (flags: string, env: object) =>
    spawnSync(
      MESH_NODE,
      ['--data', join(mesh.directory, 'late'), '--role', 'root', ...flags.split(' ')],
      {
        env: { ...process.env, ...env },
      },
    ).status
  const flags = ['--listen 192.0.2.1:7421 --http none', '--listen none --http 192.0.2.1:7420']
  assert.deepEqual(
    flags.map((one) => start(one, { NOTIFY_SOCKET: '@mesh-none' })),
    [75, 75],
  )
  assert.equal(start(flags[0] ?? '', {}), 2)
})

test(
  'service: the shared socket appears with its group and mode',
  { skip: process.getuid?.() !== 0 && 'needs root' },
  async (t) => {
    await using mesh = await openMesh(t)
    const directory = join(mesh.directory, 'run')
    const socket = join(directory, 'node.sock')
    mkdirSync(directory)
    const events: string[] = []
    const watcher = watch(directory, (event, name) => name === 'node.sock' && events.push(event))
    t.after(() => watcher.close())
    const args = ['--shared-socket', socket, '--socket-group', 'daemon']
    const node = await mesh.start({ name: 'one', role: 'root', args })
    await until('the socket', async () => events[0])
    // A later chown or chmod would be a change.
    assert.deepEqual(
      [events, statSync(socket).gid, statSync(socket).mode & 0o777],
      [['rename'], 1, 0o660],
    )
    await node.stop()
    assert(!existsSync(socket))
  },
)

test('service: a worker returns to its preferred parent, and keeps its job', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const ofRelay = { name: 'relay', role: 'relay', parents: [root], listen: tcp(await freePort()) }
  const relay = await mesh.start(ofRelay)
  await relay.stop()
  const worker = await mesh.start({ name: 'w1', role: 'worker', parents: [relay, root] })
  const desk = mesh.desk(root)
  await desk.untilReady('w1')
  const running = desk.follow('run', '--', 'sh', '-c', 'echo started; exec sleep 600')
  await until('the job', async () => running.output.stdout.includes('started') || undefined)
  await mesh.start(ofRelay)
  await until(
    'the relay as the parent',
    async () =>
      (await mesh.desk(worker).ask(Status, '/api/status'))?.parents[0]?.connected || undefined,
  )
  await desk.untilReady('w1')
  const [job] = await desk.jobs()
  assert.deepEqual([job?.state, job?.attempts.length], ['running', 1])
})

test('uninstall: deletes all that a node has written', async (t) => {
  await using mesh = await openMesh(t)
  const node = await mesh.start({ name: 'one', role: 'root,worker,store' })
  assert.equal((await mesh.desk(node).mesh('run', '--', 'true')).code, 0)
  const io = {
    cwd: '/',
    home: mesh.directory,
    hostname: 'a',
    isRoot: false,
    isTty: false,
    readFile: () => undefined,
  }
  const remove = () =>
    uninstall(
      {
        line: { words: [], flags: new Map([['data', [node.directory]]]) },
        switches: new Set(['delete-data']),
      },
      { io, env: {}, out() {}, err() {} },
    )
  await assert.rejects(remove, { code: 'MESH0105' })
  await node.stop()
  await remove()
  assert(!existsSync(node.directory))
})
