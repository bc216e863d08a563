/** Trees of real daemons: leases pass through any number of relays, and jobs survive the loss of a relay. */
import assert from 'node:assert/strict'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { lastJson } from '../../scripts/cluster.ts'
import { DryRun, Status } from '../../src/wire/api/api.ts'
import { freePort, openMesh, submitted, tcp, until, type Daemon } from './meshes.ts'

/** A graph of unsandboxed jobs, each of which waits for a file that the test creates. */
const HELD = (directory: string, names: readonly string[]): string => `mesh = 1
[defaults]
sealed = false
env = { PLACE = "${directory}" }
${names
  .map(
    (name) => `
[derivation.${name}]
builder = "/bin/sh"
args = ["-c", 'echo ${name} >> $PLACE/runs; until [ -e $PLACE/go-${name} ]; do sleep 0.05; done; echo ${name} > $out']
`,
  )
  .join('')}
[derivation.all]
builder = "/bin/sh"
args = ["-c", 'cat ${names.map((name) => `$${name}`).join(' ')} > $out; echo all >> $PLACE/runs']
${names.map((name) => `inputs.${name} = { output = "${name}" }`).join('\n')}
`

const WORKER = { role: 'worker,store', listen: 'none', args: ['--isolation', 'host'] } as const

function runsOf(place: string): string[] {
  return readFileSync(join(place, 'runs'), 'utf8').trim().split('\n').toSorted()
}

test('tree: a worker behind two relays runs jobs and is visible to all nodes', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const middle = await mesh.start({ name: 'middle', role: 'client', parents: [root] })
  const low = await mesh.start({ name: 'low', role: 'store', parents: [middle] })
  const leaf = await mesh.start({ ...WORKER, name: 'leaf', cpus: 2, parents: [low] })
  for (const node of [root, middle, leaf]) {
    const desk = mesh.desk(node)
    const nodes = await desk.untilReady('leaf', 'low', 'middle', 'root')
    assert.deepEqual(
      nodes
        .map(({ name, parent }) => [name, parent])
        .toSorted(([a = ''], [b = '']) => ((a ?? '') < (b ?? '') ? -1 : 1)),
      [
        ['leaf', 'low'],
        ['low', 'middle'],
        ['middle', 'root'],
        ['root', null],
      ],
      `as ${node.name} sees it`,
    )
  }
  const names = ['one', 'two', 'three']
  for (const name of names) writeFileSync(join(mesh.directory, `go-${name}`), '')
  const desk = mesh.desk(middle)
  const file = desk.write('graph.mesh.toml', HELD(mesh.directory, names))
  const ended = await desk.mesh('submit', file, '--json')
  assert.equal(ended.code, 0, ended.stderr)
  assert.equal(desk.read('result/all'), 'one\ntwo\nthree\n')
  assert.deepEqual(submitted(ended).jobs, { built: 4, cached: 0, failed: 0, cancelled: 0 })
  for (const job of await desk.jobs())
    assert.deepEqual(
      job.attempts.map(({ node, state }) => [node, state]),
      [['leaf', 'done']],
      job.name,
    )
  const logs = await mesh.desk(root).mesh('logs', 'one')
  assert.equal(logs.code, 0, logs.stderr)
})

test('tree: jobs below a killed relay are adopted through another parent', async (t) => {
  await using mesh = await openMesh(t)
  const place = mesh.directory
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const middle = await mesh.start({
    name: 'middle',
    role: 'client',
    parents: [root],
    isProcess: true,
  })
  await mesh.start({ ...WORKER, name: 'leaf', cpus: 2, parents: [middle, root] })
  const desk = mesh.desk(root)
  await desk.untilReady('leaf')
  const file = desk.write('graph.mesh.toml', HELD(place, ['one', 'two']))
  const following = desk.follow('submit', file, '--json')
  await desk.untilJob('one', 'building')
  await desk.untilJob('two', 'building')
  await middle.kill()
  writeFileSync(join(place, 'go-one'), '')
  await desk.untilJob('one', 'done')
  writeFileSync(join(place, 'go-two'), '')
  const ended = await following.ended
  assert.equal(ended.code, 0, ended.stderr)
  assert.deepEqual(runsOf(place), ['all', 'one', 'two'], 'nothing was run twice')
})

test('tree: a worker that has moved below a relay is listed once, and is not lost', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const middle = await mesh.start({ name: 'middle', role: 'client', parents: [root] })
  const desk = mesh.desk(root)
  let leaf: Daemon | undefined
  for (const parent of [root, middle, root]) {
    await leaf?.stop()
    leaf = await mesh.start({ ...WORKER, name: 'leaf', parents: [parent] })
    const below = parent === middle ? 1 : 0
    const nodes = await desk.untilReady('leaf', 'middle')
    assert.deepEqual(
      nodes.filter(({ name }) => name === 'leaf').map((node) => [node.parent, node.state]),
      [[parent.name, 'ready']],
    )
    const status = await until('the report of the relay', async () => {
      const now = Status.parse(lastJson(await desk.mesh('status', '--json')))
      return now.nodesBelowRelays === below ? now : undefined
    })
    assert.deepEqual([status.nodes.ready, status.nodes.lost], [3 - below, 0])
    assert.match(
      (await desk.mesh('status')).stdout,
      below === 1 ? /nodes +3: 2 ready, 1 below a relay / : /nodes +3: 3 ready /,
    )
  }
})

test('tree: a root and a relay recover their running jobs after being killed', async (t) => {
  await using mesh = await openMesh(t)
  const place = mesh.directory
  const at = { root: tcp(await freePort()), middle: tcp(await freePort()) }
  const startRoot = (): Promise<Daemon> =>
    mesh.start({ name: 'root', role: 'root,store', listen: at.root, isProcess: true })
  let root = await startRoot()
  const startMiddle = (): Promise<Daemon> =>
    mesh.start({
      name: 'middle',
      role: 'client',
      listen: at.middle,
      parents: [root],
      isProcess: true,
    })
  const middle = await startMiddle()
  // Use two workers, because a node cannot offer more CPUs than the machine has.
  const leaf = await mesh.start({ ...WORKER, name: 'leaf', cpus: 2, parents: [middle] })
  await mesh.start({ ...WORKER, name: 'other', cpus: 1, parents: [middle] })
  const desk = mesh.desk(leaf)
  await desk.untilReady('leaf', 'other')
  const file = desk.write('graph.mesh.toml', HELD(place, ['one', 'two', 'three']))
  const following = desk.follow('submit', file, '--json')
  for (const name of ['one', 'two', 'three']) await desk.untilJob(name, 'building')
  await root.kill()
  writeFileSync(join(place, 'go-one'), '')
  root = await startRoot()
  await desk.untilJob('one', 'done')
  await middle.kill()
  writeFileSync(join(place, 'go-two'), '')
  await startMiddle()
  await desk.untilJob('two', 'done')
  writeFileSync(join(place, 'go-three'), '')
  const ended = await following.ended
  assert.equal(ended.code, 0, ended.stderr)
  assert.deepEqual(runsOf(place), ['all', 'one', 'three', 'two'], 'nothing was run twice')
  // `all` starts after the restarts, and its lease may have been returned for lack of capacity.
  for (const { name, attempts } of await desk.jobs())
    if (name !== 'all') assert.equal(attempts.length, 1, name)
})

test('tree: a subtree that lost its root finishes leased jobs and runs new submissions', async (t) => {
  await using mesh = await openMesh(t)
  const place = mesh.directory
  const listen = tcp(await freePort())
  let root = await mesh.start({ name: 'root', role: 'root,store', listen, isProcess: true })
  const middle = await mesh.start({ name: 'middle', role: 'store', parents: [root] })
  const dev = await mesh.start({ name: 'dev', role: 'client', parents: [middle] })
  await mesh.start({ ...WORKER, name: 'leaf', cpus: 2, parents: [middle] })
  const desk = mesh.desk(dev)
  await desk.untilReady('leaf')
  const leased = desk.follow(
    'submit',
    desk.write('leased.mesh.toml', HELD(place, ['leased'])),
    '--json',
  )
  await desk.untilJob('leased', 'building')
  await root.kill()
  writeFileSync(join(place, 'go-leased'), '')
  const other = mesh.desk(dev)
  writeFileSync(join(place, 'go-here'), '')
  const ended = await mesh.advanceUntil(
    other.mesh('submit', other.write('here.mesh.toml', HELD(place, ['here'])), '--json'),
  )
  assert.equal(ended.code, 0, ended.stderr)
  assert.equal(other.read('result/all'), 'here\n')
  assert.equal(
    (await other.untilRequest('owned below', ({ owner }) => owner === 'middle')).state,
    'done',
  )
  root = await mesh.start({ name: 'root', role: 'root,store', listen })
  const first = await leased.ended
  assert.equal(first.code, 0, first.stderr)
  assert.deepEqual(runsOf(place), ['all', 'all', 'here', 'leased'])
  // The root eventually learns the results that were built while it was offline.
  await until('the root to know the results', async () => {
    const planned = await other.mesh('submit', 'here.mesh.toml', '--dry-run', '--json')
    const { derivations } = DryRun.parse(lastJson(planned))
    return derivations.every(({ state }) => state === 'cached') || undefined
  })
  const again = await other.mesh('submit', 'here.mesh.toml', '--json')
  assert.deepEqual([again.code, submitted(again).jobs.built], [0, 0])
})

test('tree: two nodes that are each other’s parents detect the loop and keep working', async (t) => {
  await using mesh = await openMesh(t)
  const [a, b] = [tcp(await freePort()), tcp(await freePort())]
  const args = (parent: string): string[] => ['--isolation', 'host', '--parent', parent]
  const [left, right] = await Promise.all([
    mesh.start({ name: 'left', role: 'worker,store', listen: a, cpus: 1, args: args(b) }),
    mesh.start({ name: 'right', role: 'worker,store', listen: b, cpus: 1, args: args(a) }),
  ])
  writeFileSync(join(mesh.directory, 'go-one'), '')
  for (const node of [left, right]) {
    const desk = mesh.desk(node)
    const ended = await mesh.advanceUntil(
      desk.mesh('submit', desk.write('graph.mesh.toml', HELD(mesh.directory, ['one'])), '--json'),
    )
    assert.equal(ended.code, 0, `${node.name}: ${ended.stderr}`)
    assert.equal(desk.read('result/all'), 'one\n')
  }
  const seen = await until('one of them to say that it is a loop', async () => {
    const said = await Promise.all([left, right].map((node) => mesh.desk(node).mesh('status')))
    return said.find(({ stdout }) => stdout.includes('loop'))
  })
  assert.match(seen.stdout, /loop/)
})
