/** Tests the placement of VM jobs, and how the guest kernel affects caching. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { Derivation } from '../../../src/wire/jobs/derivation.ts'
import { inVirtualMachine } from '../../../src/wire/jobs/field-guards.ts'
import type { Environment } from '../../../src/wire/jobs/environment.ts'
import { derivation, environment, fileEntry, sha } from '../samples.ts'
import { TreeWorld } from '../tree-world.ts'
import { World } from '../world.ts'

const [OLD, NEW] = [sha('old kernel'), sha('new kernel')]
const sandbox = environment({ isolation: 'image' })
const guests = (vm: Partial<NonNullable<Environment['vm']>> = {}): Environment => ({
  ...sandbox,
  vm: { isAccelerated: true, kernel: OLD, ...vm },
})
const plain = (name: string) => derivation(name, { image: ['debian'] })
const guest = (name: string, vm: Partial<NonNullable<Derivation['vm']>> = {}): Derivation =>
  inVirtualMachine(plain(name), { isRoot: false, ...vm })
const BROUGHT = { kernel: { kind: 'entry', entry: fileEntry('kernel') } } as const

const why = (world: World, name: string): string =>
  JSON.stringify(
    world.scheduler.explainer.why(world.step('r', name), 'waiting', world.eventTime, undefined),
  )

test('vm: VM jobs run only in VM environments, and other jobs never do', () => {
  const world = new World()
  const boxes = world.node('boxes', { environments: [sandbox] })
  world.submit('r', [guest('a')])
  boxes.take()
  assert.deepEqual(boxes.names, [])
  assert.match(why(world, 'a'), /isolation vm asked, no vm[^]*mesh-node guess-env --vm/)
  const machines = world.node('machines', { cpus: 4, environments: [guests()] })
  boxes.down()
  world.submit('other', [plain('a')])
  machines.take()
  assert.deepEqual(
    [...machines.running.values()].map(({ action }) => action.vm),
    [{ isRoot: false, ownKernel: OLD }],
  )
})

test('vm: a job whose vm field was dropped by an older node does not run', () => {
  const world = new World()
  world.node('n1', { environments: [sandbox, guests()] })
  assert.equal(
    world.submit('r', [{ ...guest('a'), vm: undefined }], { noWait: true }).state,
    'failed',
  )
})

test('vm: a node without a kernel takes only jobs that bring one', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 4, environments: [guests({ kernel: undefined })] })
  world.submit('r', [guest('own'), guest('brought', BROUGHT)])
  node.take()
  assert.deepEqual(node.names, ['brought'])
  assert.match(why(world, 'own'), /name an image with a kernel in needs.kernel/)
})

test('vm: a node with hardware acceleration is preferred to a faster node without it', () => {
  const world = new World()
  const emulated = world.node('a', { speed: 2, environments: [guests({ isAccelerated: false })] })
  const accelerated = world.node('b', { speed: 1, environments: [guests()] })
  world.submit('r', [guest('a')])
  for (const node of [emulated, accelerated]) node.take()
  assert.deepEqual([emulated.names, accelerated.names], [[], ['a']])
})

test('vm: the run-as-root flag and the kernel are part of the cache key', () => {
  const world = new World()
  const node = world.node('n1', { environments: [sandbox, guests()] })
  const grantsFor = (name: string, one: Derivation): number => {
    const before = world.grantCount
    world.submit(name, [one])
    world.buildAll()
    return world.grantCount - before
  }
  const all = [plain('a'), guest('a'), guest('a', { isRoot: true }), guest('a', BROUGHT)]
  assert.deepEqual(
    all.map((one, at) => grantsFor(`first${at}`, one)),
    [1, 1, 1, 1],
  )
  assert.deepEqual(
    all.map((one, at) => grantsFor(`again${at}`, one)),
    [0, 0, 0, 0],
  )
  node.environments = [sandbox, guests({ kernel: NEW })]
  node.sync()
  assert.deepEqual(
    all.map((one, at) => grantsFor(`upgraded${at}`, one)),
    [0, 1, 1, 0],
  )
})

test('vm: a lease names the same kernel when it is sent again', () => {
  const world = new World()
  const node = world.node('n1', { environments: [guests()] })
  world.submit('r', [guest('a')])
  node.receive()
  node.down()
  node.up()
  assert.equal(world.grantCount, 1)
  assert.equal(node.grantOf('a').action.vm?.ownKernel, OLD)
})

test("vm: a relay forwards a lease to a node that has the lease's kernel", () => {
  const world = new TreeWorld()
  const root = world.node('root')
  const middle = world.node('middle', { parent: root })
  const all = [sandbox, guests({ kernel: undefined }), guests({ kernel: NEW })]
  const leaves = all.map((one, at) =>
    world.node(`leaf${at}`, { parent: middle, cpus: 2, environment: one }),
  )
  world.pass(25_000)
  root.submit('r', [plain('plain'), guest('own')])
  world.pass(5_000)
  assert.deepEqual(
    leaves.map(({ names }) => names),
    [['plain'], [], ['own']],
  )
})
