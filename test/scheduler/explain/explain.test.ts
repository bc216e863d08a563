/** Tests a job's wait reason and its matrix of nodes and requirements. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { ERRORS } from '../../../src/base/errors.ts'
import {
  jobView,
  nodeView,
  waitReasonOf,
  waitExplanationView,
} from '../../../src/scheduler/explain/views.ts'
import type { JobWaitExplanation } from '../../../src/wire/api/api.ts'
import { derivation, environment, GIB } from '../samples.ts'
import { broken, failed, World } from '../world.ts'

function why(world: World, request: string, name: string) {
  return waitReasonOf(world.scheduler, world.step(request, name), world.nowMs)
}

function explain(world: World, request: string, name: string, node?: string): JobWaitExplanation {
  return waitExplanationView(world.scheduler, world.step(request, name), world.eventTime, node)
}

test('scheduler: without workers the reason says that none has joined', () => {
  const world = new World()
  world.submit('r', [derivation('a')])
  assert.deepEqual(why(world, 'r', 'a')?.class, 'unsatisfiable')
  assert.match(why(world, 'r', 'a')?.text ?? '', /no worker has joined/)
})

test('scheduler: the wait reason names the unmet requirement and the closest node', () => {
  const world = new World()
  world.node('small', { memoryBytes: 2 * GIB })
  world.node('arm', { environments: [environment({ system: 'aarch64-linux' })] })
  world.submit('r', [derivation('a', { memoryBytes: 32 * GIB })])
  const reason = why(world, 'r', 'a')
  assert.equal(reason?.class, 'unsatisfiable')
  assert.equal(
    reason?.text,
    'no node matches; closest is small: memory >= 32 GiB asked, 2 GiB in all',
  )
  const explained = explain(world, 'r', 'a')
  assert.match(explained.summary, /^a waits: no node matches/)
  assert.equal(explained.fixes[0], 'lower needs.memory to 2 GiB or less')
  const matrix = Object.fromEntries(
    explained.nodes.map(({ node, verdicts }) => [
      node,
      verdicts.filter(({ ok }) => !ok).map((verdict) => verdict.requirement),
    ]),
  )
  assert.deepEqual(matrix, { small: ['memory'], arm: ['system', 'memory'] })
})

test('scheduler: an offline matching node is a temporary wait reason', () => {
  const world = new World()
  world.node('n1').down()
  world.submit('r', [derivation('a')])
  assert.equal(why(world, 'r', 'a')?.class, 'away')
  assert.match(why(world, 'r', 'a')?.text ?? '', /n1 \(lost\)/)
})

test('scheduler: a skipped step names its failed dependency', () => {
  const world = new World()
  const node = world.node('n1')
  const steps = [
    derivation('a'),
    derivation('b', { after: ['a'] }),
    derivation('c', { after: ['b'] }),
  ]
  world.submit('r', steps)
  node.take()
  node.finish(failed)
  assert.equal(explain(world, 'r', 'c').summary, 'c does not wait: it needs a, which failed')
})

test('scheduler: on a busy mesh, the wait reason gives the queue position', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  world.submit(
    'r',
    ['a', 'b', 'c'].map((name) => derivation(name)),
  )
  node.take()
  const texts = ['a', 'b', 'c'].flatMap((name) => why(world, 'r', name)?.text ?? [])
  assert.deepEqual(texts, [
    'the 1 matching node is busy: position 1 of 2 in the queue',
    'the 1 matching node is busy: position 2 of 2 in the queue',
  ])
})

test('scheduler: a blocked step lists its pending inputs and their states', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  world.submit('r', [derivation('a'), derivation('b'), derivation('c', { after: ['a', 'b'] })])
  node.take()
  const reason = why(world, 'r', 'c')
  assert.equal(reason?.class, 'inputs')
  assert.match(
    reason?.text ?? '',
    /^waiting for 2 inputs a\.out \(j-\w+, running on n1, 0s\), b\.out \(j-\w+, waiting\)$/,
  )
})

test('scheduler: a job in retry backoff reports the delay and the error', () => {
  const world = new World()
  const node = world.node('n1')
  world.submit('r', [derivation('a')])
  node.take()
  node.finish(broken)
  const reason = why(world, 'r', 'a')
  assert.equal(reason?.class, 'retry')
  assert.equal(reason?.text, 'tried again in 1 s: MESH0505: it broke')
})

test('scheduler: no job is reported as unsatisfiable during recovery', () => {
  const world = new World()
  world.submit('r', [derivation('a')])
  world.restart()
  world.apply({ type: 'looked-up', job: world.step('r', 'a').job?.id ?? '', results: [] })
  assert.equal(why(world, 'r', 'a')?.class, 'recovery')
})

test('scheduler: a running, finished or failed job has no wait reason', () => {
  const world = new World()
  const node = world.node('n1')
  world.submit('r', [derivation('a'), derivation('b', { after: ['a'] })])
  node.take()
  assert.equal(why(world, 'r', 'a'), undefined)
  assert.match(explain(world, 'r', 'a').summary, /building on n1|leased on n1/)
  node.build()
  assert.match(explain(world, 'r', 'a').summary, /it is done/)
  node.fail()
  assert.match(explain(world, 'r', 'b').summary, /failed: exit code 1/)
})

test('scheduler: a node gets a job exactly when the explanation shows all requirements as met', () => {
  const variants = [
    { needs: {}, environments: [environment()], ok: true },
    { needs: { cpus: 8 }, environments: [environment()], ok: false },
    { needs: { features: ['kvm'] }, environments: [environment()], ok: false },
    {
      needs: { features: ['kvm'] },
      environments: [environment({ features: ['kvm', 'big'] })],
      ok: true,
    },
    { needs: {}, environments: [environment({ isolation: 'host' })], ok: false },
    { needs: { sealed: false }, environments: [environment({ isolation: 'host' })], ok: true },
    { needs: { system: 'aarch64-linux' }, environments: [environment()], ok: false },
    { needs: { system: 'any' }, environments: [environment()], ok: true },
    { needs: { tools: ['bison'] }, environments: [environment()], ok: false },
    {
      needs: { tools: ['bison'] },
      environments: [environment({ tools: { bison: null } })],
      ok: false,
    },
    {
      needs: { tools: ['bison'] },
      environments: [environment({ tools: { bison: '1' } })],
      ok: true,
    },
  ]
  for (const { needs, environments, ok } of variants) {
    const world = new World()
    const node = world.node('n1', { environments })
    world.submit('r', [derivation('a', needs)])
    node.take()
    assert.equal(node.names.length === 1, ok, JSON.stringify(needs))
    const [row] = explain(world, 'r', 'a').nodes
    const failing = row?.verdicts.filter((verdict) => !verdict.ok) ?? []
    assert.equal(failing.length === 0, ok, JSON.stringify(failing))
  }
})

test('scheduler: all scheduler error codes are in the error table', () => {
  for (const code of [
    'MESH0301',
    'MESH0302',
    'MESH0501',
    'MESH0504',
    'MESH0505',
    'MESH0506',
  ] as const)
    assert(ERRORS[code] !== undefined)
})

test('explain: a build paused by its worker is shown as paused, with the reason', () => {
  const world = new World()
  const node = world.node('desk')
  world.submit('r', [derivation('a'), derivation('b')])
  node.take()
  const give = (cpus: number): void => {
    node.policy = { name: 'when-idle', cpus, of: 4, wholeMemoryBytes: 0, reason: 'ann is here' }
    node.sync()
  }
  const summaries = () => node.names.map((name) => explain(world, 'r', name).summary)
  give(1)
  const [first, last] = node.names
  assert.deepEqual(summaries(), [
    `${first} does not wait: it is building on desk`,
    `${last} is paused on desk until that node has a free CPU: ann is here`,
  ])
  const paused = () =>
    node.names.map(
      (name) => jobView(world.scheduler, world.step('r', name), world.eventTime).paused,
    )
  assert.deepEqual(paused(), [undefined, 'ann is here'])
  give(2)
  assert.match(summaries().join(), /building on desk.*building on desk/)
  assert.deepEqual(paused(), [undefined, undefined])
})

test('explain: a build whose outputs do not fit in the store is shown as waiting for space', () => {
  const world = new World()
  const node = world.node('n1')
  world.submit('r', [derivation('a')])
  node.take()
  const paused = () => jobView(world.scheduler, world.step('r', 'a'), world.eventTime).paused
  node.waitsFor = 'space in the store'
  node.sync()
  assert.equal(
    explain(world, 'r', 'a').summary,
    'a was built on n1, and waits there for space in the store',
  )
  assert.equal(paused(), 'it waits for space in the store')
  node.waitsFor = undefined
  node.sync()
  assert.equal(paused(), undefined)
})

test('explain: a node known only from the journal shows no speed', () => {
  const world = new World()
  const node = world.node('n1', { speed: 1.3 })
  const speed = () => nodeView(node.entry, 'root').speed
  assert.equal(speed(), 1.3)
  world.restart()
  assert.equal(node.entry.state, 'lost')
  assert.equal(speed(), undefined)
})
