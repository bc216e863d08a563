/** Tests that revocation, verification, audits and fair shares count the lenders of a build as its builders. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { jobsRestartedByRevocation } from '../../src/scheduler/explain/revocation-view.ts'
import { lentBy, loadWith, toldWith } from './lenders.ts'
import { listed, revoke } from './revocations.ts'
import { derivation, wholePackage } from './samples.ts'
import { World, type WorldNode } from './world.ts'

const llvm = wholePackage('llvm')
const verified = wholePackage('llvm', { run: { verify: 2 } })

/** `home` runs the package, and `lender` is idle. */
function running(world = new World()): { world: World; home: WorldNode; lender: WorldNode } {
  const home = world.node('home')
  world.submit('r', [llvm])
  home.take()
  return { world, home, lender: world.node('lender') }
}

const buildWith = (home: WorldNode, lender: WorldNode): void =>
  home.build(undefined, undefined, toldWith(lentBy(lender)))

const busy = (world: World): string[] => {
  world.pass(2_000)
  return world.nodes.filter(({ names }) => names.length > 0).map(({ name }) => name)
}

test('lenders: a revocation of one withdraws the result, also after a restart, and what was built from it', () => {
  const world = new World()
  const home = world.node('home')
  world.submit('r', [llvm, derivation('app', { after: ['llvm'] })])
  home.take()
  const lender = world.node('lender')
  lender.state = 'draining'
  lender.tell()
  buildWith(home, lender)
  home.build()
  world.restart()
  revoke(world, lender)
  assert.deepEqual(listed(world, lender), ['r!: llvm / app'])
  home.up()
  world.submit('again', [llvm])
  assert.deepEqual(busy(world), ['home'], 'the cached result is not used')
})

test('lenders: a result from before the time of the revocation stays', () => {
  const { world, home, lender } = running()
  buildWith(home, lender)
  world.pass(3_600_000, 10_000)
  revoke(world, lender, { sinceWall: world.eventTime.wallMs })
  assert.equal(world.submit('again', [llvm]).state, 'done')
})

for (const when of ['while it runs', 'with its result'])
  test(`lenders: a build that reports a revoked lender ${when} starts again, without blame`, () => {
    const { world, home, lender } = running()
    if (when === 'while it runs') home.loads.set(home.attempts[0] ?? '', loadWith(lentBy(lender)))
    home.tell()
    revoke(world, lender)
    if (when === 'with its result') buildWith(home, lender)
    assert.deepEqual(busy(world), ['home'])
    const { job } = world.step('r', 'llvm')
    assert.deepEqual(
      [job?.attempts.map(({ cause }) => cause), job?.infraFailures],
      [['revoked', undefined], 0],
    )
    assert.match(
      job?.attempts[0]?.error ?? '',
      /^it has used compiles of \w+, which was revoked by /,
    )
    if (when === 'while it runs')
      assert.equal(jobsRestartedByRevocation(world.scheduler.state, lender.peerId).length, 1)
  })

test('lenders: a cached result is verified on a machine that had no part in it', () => {
  const { world, home, lender } = running()
  buildWith(home, lender)
  const third = world.node('third', { speed: 0.6 })
  world.submit('v', [verified])
  assert.deepEqual(busy(world), ['third'])
  third.build()
  assert.equal(world.step('v', 'llvm').agreed, 2)
  revoke(world, lender)
  assert.deepEqual(listed(world, lender), ['v!: llvm / ', 'r!: llvm / '])
})

test('lenders: a cached result of all machines is no vote, so two of them build again', () => {
  const { world, home, lender } = running()
  buildWith(home, lender)
  world.submit('v', [verified])
  assert.deepEqual(busy(world), ['home', 'lender'])
  world.buildAll()
  assert.deepEqual([world.request('v').state, world.step('v', 'llvm').agreed], ['done', 2])
})

for (const first of ['home', 'lender'])
  test(`lenders: a lender does not verify the running build that it has lent to, if ${first} ends first`, () => {
    const { world, home, lender } = running()
    world.submit('v', [verified])
    assert.deepEqual(busy(world), ['home', 'lender'])
    if (first === 'lender') lender.build()
    buildWith(home, lender)
    if (first === 'home') lender.build()
    assert.deepEqual([world.request('r').state, world.request('v').state], ['done', 'active'])
    assert.deepEqual(busy(world), ['home'])
    home.build()
    const { agreed, builtBy } = world.step('v', 'llvm')
    assert.deepEqual([agreed, builtBy.map(({ lenders }) => lenders)], [2, [undefined, undefined]])
  })

test('lenders: none audits the build', () => {
  const auditing = new World()
  auditing.auditShare = 1
  auditing.restart()
  const { world, home, lender } = running(auditing)
  buildWith(home, lender)
  world.pass(20_000)
  assert.deepEqual(busy(world), [])
  world.node('third')
  world.pass(20_000)
  assert.deepEqual(busy(world), ['third'])
})

test("lenders: their CPUs and CPU time are charged to the build's user", () => {
  const { world, home, lender } = running()
  const share = () => world.scheduler.shares.view()[0]
  const before = share()?.runningCpus ?? 0
  home.loads.set(home.attempts[0] ?? '', loadWith(lentBy(lender)))
  home.tell()
  assert.equal(share()?.runningCpus, before + 2)
  buildWith(home, lender)
  assert.equal(share()?.usedCpuMs, 100_000)
})
