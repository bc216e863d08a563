/** Operator actions and list filters, end to end against a fake daemon. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { MeshError } from '../../../src/base/errors.ts'
import {
  drainLines,
  operatorActionLine,
  shellQuoteIfNeeded,
  undrainedLine,
} from '../../../src/cli/views/operator-views.ts'
import type { DrainView, NodeView } from '../../../src/wire/api/api.ts'
import { FakeDaemon, PEER_ID } from '../fake-daemon.ts'
import { Workplace } from '../mesh-process.ts'

const TWO = `mesh = 1
[derivation.lib]
builder = "/bin/sh"
args = ["-c", "echo lib > $out"]
[derivation.tool]
builder = "/bin/sh"
args = ["-c", "cat $lib > $out"]
inputs.lib = { output = "lib.out" }
`
const here = (daemon: FakeDaemon): string[] => ['--data', daemon.directory]

function node(name: string, change: Partial<NodeView> = {}): NodeView {
  return {
    name,
    peerId: PEER_ID,
    state: 'ready',
    roles: ['worker'],
    parent: 'ci-a',
    environments: [],
    capacity: { cpus: 4, memoryBytes: 0, diskBytes: 0 },
    allocated: { cpus: 0, memoryBytes: 0, diskBytes: 0 },
    versions: { mesh: '0.1.0', protocols: [] },
    http: null,
    lastSeenAt: '2026-11-22T10:00:00.000Z',
    note: '',
    ...change,
  }
}

/** Submits a request that stays waiting, and returns its ID. */
async function waiting(daemon: FakeDaemon, place: Workplace): Promise<string> {
  daemon.hold = { class: 'unsatisfiable', text: 'no node has it' }
  place.write('two.mesh.toml', TWO)
  return (await place.mesh('submit', '-d', 'two.mesh.toml', ...here(daemon))).stdout.trim()
}

test('slots: a node is found by name while the root is offline', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace()
  daemon.nodes = [node('ci-a')]
  daemon.answers.set('POST /api/nodes/ID', () => ({ nodes: [], jobs: [] }))
  daemon.answers.set('GET /api/jobs', () => {
    throw new MeshError('MESH0120', 'the root is away')
  })
  const known = await place.mesh('slots', 'ci-a', 'auto', ...here(daemon))
  assert.equal(known.code, 0, known.stderr)
  // Any other name may be that of a job, which only the root knows.
  assert.match((await place.mesh('slots', 'gcc', 'auto', ...here(daemon))).stderr, /MESH0120/)
})

test('power: fails if the machine is removed before the command finishes', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace()
  const order = { id: 'c-1', machine: 'ci-a', action: 'on', by: 'ann', at: '', note: '' }
  daemon.answers.set('POST /api/power', () => [{ ...order, state: 'waiting', endedAt: null }])
  daemon.answers.set('GET /api/power', () => [])
  const { code, stderr } = await place.mesh('power', 'on', 'ci-a', ...here(daemon))
  assert.equal(code, 5, stderr)
  assert.match(stderr, /MESH0601.*ci-a: on is not known any more/)
})

test('drain: lists the matching nodes and their load, and notes that future nodes match too', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace()
  daemon.nodes = [
    node('ci-a', { allocated: { cpus: 5, memoryBytes: 0, diskBytes: 0 } }),
    node('ci-b'),
    node('arm-1'),
  ]
  const args = ['drain', 'ci-*', '--reason', 'new disks', '--deadline', '30m', ...here(daemon)]
  const { stdout, code } = await place.mesh(...args)
  assert.equal(code, 0)
  assert.deepEqual(
    stdout.replace(/in 30m00s \((?:\d{4}-\d\d-\d\d )?\d\d:\d\d UTC\)/, 'in 30m').split('\n'),
    [
      'draining ci-*: new disks; 2 nodes match now',
      'NODE  STATE     STILL RUNNING',
      'ci-a  draining  job0 (j-0, 1m02s), job1 (j-1, 1m02s), job2 (j-2, 1m02s), 2 more',
      'ci-b  drained   nothing',
      'Nodes that match further down the tree, or come later, take no jobs either.',
      'Jobs still running in 30m are preempted and restarted elsewhere.',
      "End it: mesh undrain 'ci-*'",
      '',
    ],
  )
  const list = await place.mesh('drain', '--list', ...here(daemon))
  assert.match(
    list.stdout,
    /^SELECTOR +BY +AGE +DEADLINE +NODES +RUNNING +REASON\nci-\* +ann +\S+ +in \d+m\d+s \((?:\d{4}-\d\d-\d\d )?\d\d:\d\d UTC\) +2 +5 +new disks\n$/,
  )
  const json = JSON.parse((await place.mesh('drain', '--list', '--json', ...here(daemon))).stdout)
  assert.equal(json[0].selector, 'ci-*')
  const end = await place.mesh('undrain', 'ci-*', ...here(daemon))
  assert.equal(end.stdout, 'ci-a, ci-b take jobs again\n')
  const twice = await place.mesh('undrain', 'ci-*', ...here(daemon))
  assert.equal(twice.code, 0)
  assert.equal(twice.stdout, "nothing was drained by 'ci-*'; mesh drain --list shows what is\n")
  assert.equal(
    (await place.mesh('drain', '--list', ...here(daemon))).stdout,
    'nothing is drained\n',
  )
})

test('drain: invalid arguments are rejected', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace()
  for (const args of [
    ['drain'],
    ['drain', '--list', 'ci-a'],
    ['drain', 'a', '--deadline', 'soon'],
  ]) {
    const ended = await place.mesh(...args, ...here(daemon))
    assert.equal(ended.code, 2, args.join(' '))
    assert.match(ended.stderr, /^error\[MESH0002\]/)
  }
  assert.equal(daemon.drains.length, 0)
})

test('drain: a drain with no matching nodes, deadline or reason is printed with a shell-quoted hint', () => {
  const drain: DrainView = {
    id: 'd-1',
    selector: "it's",
    reason: '',
    by: 'ann',
    at: '2026-11-22T10:00:00.000Z',
    deadline: null,
    nodes: [],
  }
  const nowWallMs = Date.parse(drain.at)
  const style = { colour: false, unicode: true }
  assert.deepEqual(drainLines(drain, { nowWallMs, style }), [
    "draining it's; no direct child of the root matches now",
    'Nodes that match further down the tree, or come later, take no jobs either.',
    'Running jobs may finish; --deadline TIME sets a limit.',
    `End it: mesh undrain 'it'\\''s'`,
  ])
  assert.equal(
    shellQuoteIfNeeded('system=x86_64-linux,role=worker'),
    'system=x86_64-linux,role=worker',
  )
  assert.equal(
    undrainedLine('x', { drains: [{ id: 'd-1', selector: 'x' }], nodes: [] }),
    '1 drain ended: nodes that match x take jobs again',
  )
})

test('boost, hold, release, retry, cancel: accept a request ID prefix', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace()
  const id = await waiting(daemon, place)
  const pull = async (...args: string[]): Promise<string> =>
    (await place.mesh(...args, ...here(daemon))).stdout.trim()
  assert.equal(await pull('boost', id), `${id} has priority 100 now`)
  assert.equal(await pull('boost', id.slice(2), '70'), `${id} has priority 70 now`)
  assert.equal(
    await pull('hold', id.slice(0, 8), '--reason', 'wrong branch?'),
    `${id} is held by ann: wrong branch?; to let it go on: mesh release ${id}`,
  )
  const table = await pull('requests')
  assert.match(table, /^REQUEST +BY +AGE +STATE +PRIO .* NAME +NOTE\n/)
  assert.match(table, / held +70 .* two.mesh.toml +held by ann: wrong branch\?$/)
  assert.equal(await pull('release', id), `${id} is released (running)`)
  assert.equal(await pull('release', id), `${id} was not held (running)`)
  assert.equal(await pull('cancel', id), `${id} is cancelled`)
  assert.equal(await pull('boost', id), `${id} is cancelled: its order does not matter any more`)
  assert.match(await pull('retry', id), new RegExp(`^${id} goes on: 0 done, 2 jobs to go$`))
  const again: unknown = JSON.parse(await pull('retry', id, '--rebind', '--json'))
  assert.ok(typeof again === 'object' && again !== null && 'why' in again)
  assert.deepEqual(again.why, { class: 'rebind', text: 'it starts over' })
})

test('boost, hold, cancel: accept a job ID, name or REQUEST/NAME, also through mesh jobs', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace()
  const id = await waiting(daemon, place)
  const lib = `j-${id.slice(2)}0`
  const tool = `j-${id.slice(2)}1`
  const pull = async (...args: string[]): Promise<string> =>
    (await place.mesh(...args, ...here(daemon))).stdout.trim()
  assert.equal(await pull('boost', lib, '7'), `lib (${lib}) has priority 7 now`)
  assert.equal(
    await pull('hold', 'tool'),
    `tool (${tool}) is held by ann; to let it go on: mesh release ${tool}`,
  )
  const jobs = await pull('jobs')
  assert.match(jobs, new RegExp(`^${tool} +${id} +held +tool +held by ann$`, 'm'))
  assert.equal(await pull('jobs', 'boost', `${id}/tool`, '9'), `tool (${tool}) has priority 9 now`)
  assert.equal(await pull('jobs', `${id}/tool`), await pull('jobs', 'show', 'tool'))
  assert.match(
    await pull('jobs', 'show', 'tool'),
    new RegExp(
      `^tool \\(${tool}\\)\n {2}state {5}held: held by ann\n {2}request {3}${id}\n {2}key {7}unknown until its inputs are built\n {2}priority {2}9$`,
    ),
  )
  assert.equal(await pull('release', 'tool'), `tool (${tool}) is released (waiting)`)
  assert.equal(await pull('release', 'tool'), `tool (${tool}) was not held (waiting)`)
  assert.equal(await pull('cancel', `${id}/lib`), `lib (${lib}) is cancelled`)
  const none = await place.mesh('hold', 'absent', ...here(daemon))
  assert.equal(none.code, 5)
  assert.match(none.stderr, /error\[MESH0601\]/)
  assert.equal((await place.mesh('boost', lib, '101', ...here(daemon))).code, 2)
  assert.equal((await place.mesh('jobs', 'list', lib, ...here(daemon))).code, 2)
})

test('operator actions: a word that matches both a derivation and a request is rejected', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace()
  const id = await waiting(daemon, place)
  const word = id.slice(2, 6)
  place.write('named.mesh.toml', `mesh = 1\n[derivation.${word}]\nbuilder = "/bin/true"\n`)
  await place.mesh('submit', '-d', 'named.mesh.toml', ...here(daemon))
  const ended = await place.mesh('cancel', word, ...here(daemon))
  assert.equal(ended.code, 2, ended.stdout)
  assert.match(ended.stderr, /error\[MESH0602\].*may be the derivation .* or the request r-/)
  assert.equal((await place.mesh('cancel', id, ...here(daemon))).stdout, `${id} is cancelled\n`)
})

test('operator actions: a finished job is reported as finished', () => {
  const job = {
    id: 'j-1',
    request: 'r-1',
    name: 'lib',
    key: null,
    state: 'done' as const,
    cached: false,
    attempts: [],
    rewinds: 0,
  }
  assert.equal(operatorActionLine('cancel', job), 'lib (j-1) is done')
  assert.equal(operatorActionLine('hold', job), 'lib (j-1) is done: there is nothing to hold')
  assert.equal(
    operatorActionLine('retry', job),
    'lib (j-1) is done: there is nothing to build again',
  )
  assert.equal(
    operatorActionLine('boost', { ...job, priority: 9 }),
    'lib (j-1) is done: its order does not matter any more',
  )
})

test('jobs, requests: filters are sent to the coordinator; -q prints IDs; unknown states get suggestions', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace()
  const id = await waiting(daemon, place)
  const list = async (...args: string[]): Promise<string[]> =>
    (await place.mesh(...args, ...here(daemon))).stdout.trim().split('\n')
  assert.deepEqual(await list('jobs', '-q', '--name', 't*'), [`j-${id.slice(2)}1`])
  assert.deepEqual(await list('jobs', '-q', id, '--state', 'active', '-n', '1'), [
    `j-${id.slice(2)}1`,
  ])
  assert.equal(daemon.lastQuery, `?state=waiting%2Cleased%2Crunning&request=${id}&limit=1`)
  assert.deepEqual(await list('jobs', '-q', '--state', 'done,failed'), [''])
  assert.deepEqual(await list('jobs', '-q', '--user', 'bob'), [''])
  await list('requests', '-q', '--repository', 'mesh')
  assert.match(daemon.lastQuery ?? '', /repository=mesh/)
  assert.deepEqual(await list('requests', '-q', '--user', 'ann', '--state', 'active'), [id])
  assert.deepEqual(await list('jobs', '--requests', '-q', id.slice(2, 6)), [id])
  assert.deepEqual(await list('requests', '-q', id.slice(2, 6), '-n', '1'), [id])
  assert.deepEqual(await list('requests', '-q', id, '--state', 'done'), [''])
  assert.equal((await place.mesh('requests', 'r-none', ...here(daemon))).code, 5)
  assert.equal((await place.mesh('jobs', '--requests', '--node', 'x', ...here(daemon))).code, 2)
  // Here --node is a filter, not the node to connect to.
  const there = await place.mesh('jobs', '--node', 'x', ...here(daemon))
  assert.equal(there.code, 0, there.stderr)
  // A URL means a node to connect to, for which there is no login.
  for (const command of ['jobs', 'requests'])
    assert.equal((await place.mesh(command, '--node', 'https://127.0.0.1:1')).code, 77, command)
  const [row] = JSON.parse((await list('requests', '--json'))[0] ?? '')
  assert.equal(row.id, id)
  const wrong = await place.mesh('jobs', '--state', 'runing', ...here(daemon))
  assert.equal(wrong.code, 2)
  assert.match(wrong.stderr, /there is no state "runing"; the nearest are running and /)
  assert.equal((await place.mesh('jobs', '-n', '0', ...here(daemon))).code, 2)
})

test('jobs, requests: every displayed state works as a filter', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace()
  const id = await waiting(daemon, place)
  const [lib, tool] = [`j-${id.slice(2)}0`, `j-${id.slice(2)}1`]
  const list = async (...args: string[]): Promise<string> =>
    (await place.mesh(...args, '-q', ...here(daemon))).stdout.trim()
  await place.mesh('hold', lib, ...here(daemon))
  assert.equal(await list('jobs', '--state', 'held', '-n', '1'), lib)
  assert.equal(await list('jobs', '--state', 'held,active'), `${tool}\n${lib}`)
  assert.equal(await list('jobs', '--state', 'cached'), '')
  assert.equal(await list('requests', '--state', 'held'), '')
  await place.mesh('hold', id, ...here(daemon))
  assert.equal(await list('requests', '--state', 'held'), id)
  daemon.release()
  await place.mesh('wait', id, ...here(daemon))
  await place.mesh('submit', 'two.mesh.toml', ...here(daemon))
  assert.match(await list('jobs', '--state', 'cached'), /^j-\w+\nj-\w+$/)
  assert.equal((await list('jobs', '--state', 'done')).split('\n').length, 4)
})

test('submit: --wait-limit is part of the request, and excludes --no-wait', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace()
  place.write('two.mesh.toml', TWO)
  const submit = (...args: string[]): Promise<{ code: number; stderr: string }> =>
    place.mesh('submit', 'two.mesh.toml', ...args, ...here(daemon))
  assert.equal((await submit('--wait-limit', '2h')).code, 0)
  assert.equal(daemon.submission?.waitLimitMs, 7_200_000)
  assert.equal((await submit('--wait-limit', '2h', '--no-wait')).code, 2)
  assert.equal((await submit('--wait-limit', '90d')).code, 2)
  assert.equal((await submit('--no-wait')).code, 0)
  assert.equal(daemon.submission.waitLimitMs, undefined)
  assert.equal(daemon.submission.noWait, true)
})

test('machine: a broken machine is listed with the command that clears it', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace()
  const machine = {
    name: 'ci-a',
    power: 'script:strip',
    via: 'root',
    node: 'ci-a',
    by: 'ann',
    macs: [],
    wake: false,
    sleep: false,
    wakeMs: null,
    image: null,
    at: '2026-11-22T10:00:00.000Z',
    state: 'broken',
    note: 'no answer',
  }
  daemon.problem = {
    status: 200,
    body: [machine, { ...machine, state: 'on', note: 'off: waiting' }],
  }
  const { stdout } = await place.mesh('machine', 'ls', ...here(daemon))
  assert.match(
    stdout,
    / no answer; once it is repaired: mesh machine clear ci-a\n.* off: waiting\n$/,
  )
})

test('nodes: forgetting a node that is still a member suggests revoking it', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace()
  daemon.problem = { status: 200, body: { nodes: ['a', 'b'], members: ['b'] } }
  const { stdout } = await place.mesh('nodes', 'forget', 'a', ...here(daemon))
  assert.match(stdout, /^a is forgotten\nb is forgotten until .* mesh nodes revoke b, then /)
})
