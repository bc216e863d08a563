/** Tests which waiting job starts when a node has free capacity. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { derivation } from './samples.ts'
import { teach } from './teach.ts'
import { World, type WorldNode } from './world.ts'

const MINUTE = 60_000

/** Finishes the node's only job with a duration of one second. */
function end(node: WorldNode): void {
  const usage = { wallMs: 1_000, cpuMs: 1_000, maxRssBytes: 1024 }
  node.build(undefined, undefined, { usage })
}

/** Returns the job names in the order in which a one-CPU node runs them. */
function runAll(world: World, count: number): string[] {
  const [node] = world.nodes
  assert(node !== undefined)
  const names: string[] = []
  for (let at = 0; at < count; at += 1) {
    node.take()
    names.push(...node.names)
    world.pass(1_000)
    end(node)
  }
  return names
}

test("order: a user's single job runs next, however many jobs another user has queued", () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  world.submit(
    'flood',
    Array.from({ length: 1_000 }, (_, at) => derivation(`flood-${at}`)),
    { user: 'a' },
  )
  world.submit('single', [derivation('single')], { user: 'b' })
  node.take()
  world.pass(1_000)
  end(node)
  assert.deepEqual(node.names, ['single'])
})

test('order: two users who flood the mesh get equal shares', () => {
  const world = new World()
  world.node('n1', { cpus: 1 })
  for (const user of ['a', 'b'])
    world.submit(
      user,
      Array.from({ length: 40 }, (_, at) => derivation(`${user}${at}`)),
      { user },
    )
  const first = runAll(world, 20)
  const count = first.filter((name) => name.startsWith('a')).length
  assert(count >= 8 && count <= 12, `${count} of 20 were a's`)
})

test('order: a shared job is queued under the user with the lower usage', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  world.submit('busy', [derivation('long')], { user: 'a' })
  world.submit('mine', [derivation('mine')], { user: 'a' })
  world.submit('also', [derivation('shared')], { user: 'a' })
  world.submit('b', [derivation('shared')], { user: 'b' })
  node.take()
  world.pass(1_000)
  end(node)
  assert.deepEqual(node.names, ['shared'])
})

test('order: priority grows with age, so new jobs cannot starve a low-priority job', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  const wallMs = (): number => world.eventTime.wallMs
  world.submit('first', [derivation('first')], { submittedAtWall: wallMs() })
  world.submit('low', [derivation('low')], { priority: 10, submittedAtWall: wallMs() })
  const order: string[] = []
  for (let at = 0; at < 60 && !order.includes('low'); at += 1) {
    world.submit(`high${at}`, [derivation(`high${at}`)], {
      priority: 40,
      submittedAtWall: wallMs(),
    })
    world.pass(MINUTE)
    node.take()
    order.push(...node.names)
    node.build()
  }
  const turn = order.indexOf('low')
  assert(turn > 25 && turn <= 32, `it was started as number ${turn}`)
})

test('order: among jobs of similar age, priority beats submission order', () => {
  const world = new World()
  world.node('n1', { cpus: 1 })
  world.submit('r0', [derivation('running')])
  world.submit('r1', [derivation('low')], { priority: 10 })
  world.submit('r2', [derivation('high')], { priority: 90 })
  assert.deepEqual(runAll(world, 3), ['running', 'high', 'low'])
})

test('order: the job with the longest critical path starts first', () => {
  const world = new World()
  const short = [derivation('a1'), derivation('a2', { after: ['a1'] })]
  const long = [derivation('b1'), derivation('b2', { after: ['b1'] })]
  teach(world, [derivation('a1'), derivation('b1'), derivation('a2')], 1_000)
  teach(world, [derivation('b2')], 60_000)
  world.node('n1', { cpus: 1 })
  world.submit('r0', [derivation('running')])
  world.submit('r1', short)
  world.submit('r2', long)
  assert.deepEqual(runAll(world, 2), ['running', 'b1'])
})

test('order: among jobs without dependents, the longest starts first', () => {
  const world = new World()
  const names = ['short', 'long', 'middle']
  const ms = [1_000, 100_000, 10_000]
  for (const [at, name] of names.entries()) teach(world, [derivation(name)], ms[at] ?? 0)
  world.node('n1', { cpus: 1 })
  world.submit('r0', [derivation('running')])
  world.submit(
    'r1',
    names.map((name) => derivation(name)),
  )
  assert.deepEqual(runAll(world, 4), ['running', 'long', 'middle', 'short'])
})

test('order: a waiting job moves up when its priority is raised', () => {
  const world = new World()
  world.node('n1', { cpus: 1 })
  world.submit('r0', [derivation('running')])
  world.submit('r1', [derivation('a'), derivation('b'), derivation('c')])
  const step = world.step('r1', 'c')
  step.boost = 99
  // The periodic sweep picks up changes that raised no event.
  world.pass(6_000)
  assert.deepEqual(runAll(world, 4), ['running', 'c', 'a', 'b'])
})

test('order: a waiting job reports its position and the user whose share is ahead', () => {
  const world = new World()
  world.node('n1', { cpus: 1 })
  world.submit('r0', [derivation('running')], { user: 'a' })
  world.submit('r1', [derivation('x'), derivation('y')], { user: 'a' })
  world.submit('r2', [derivation('z')], { user: 'b' })
  const stateOf = (request: string, name: string) => {
    const job = world.step(request, name).job
    assert(job !== undefined)
    return world.scheduler.placement.stateOf(job)
  }
  assert.deepEqual(stateOf('r2', 'z'), { kind: 'position', n: 1, of: 3 })
  assert.deepEqual(stateOf('r1', 'x'), { kind: 'share', user: 'a', ahead: 'b', n: 2, of: 3 })
  assert.deepEqual(stateOf('r1', 'y'), { kind: 'share', user: 'a', ahead: 'b', n: 3, of: 3 })
  assert.equal(stateOf('r0', 'running'), undefined)
})
