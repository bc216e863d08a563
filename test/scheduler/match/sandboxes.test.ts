/** Tests jobs in an image on workers with different revisions of the sandbox. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { COMPILE_SCRIPT_NAME } from '../../../src/wire/jobs/compile-action.ts'
import { NIX_STORE_BUILDER, type Derivation } from '../../../src/wire/jobs/derivation.ts'
import type { Environment } from '../../../src/wire/jobs/environment.ts'
import {
  sandboxFeaturesOf,
  IMAGE_SANDBOX_REVISION,
} from '../../../src/wire/jobs/sandbox-revision.ts'
import { inVirtualMachine } from '../../../src/wire/jobs/field-guards.ts'
import { derivation, environment, sha } from '../samples.ts'
import { World } from '../world.ts'
import { TreeWorld } from '../tree-world.ts'
import { sandboxOfAttempt } from '../../../src/scheduler/match/sandboxes.ts'

const imageAt = (revision?: number) =>
  environment({
    isolation: 'image',
    features: revision === undefined ? [] : sandboxFeaturesOf(revision),
  })
const at = (revision?: number) => ({ environments: [imageAt(revision)] })
const JOB = derivation('a', { image: ['debian'] })

test('sandboxes: an upgrade ends the hits of the jobs that it affects, and of no others', () => {
  const compile = { ...JOB, builder: '/bin/sh', args: ['-c', '', COMPILE_SCRIPT_NAME] }
  const ofNix = { ...JOB, builder: NIX_STORE_BUILDER }
  for (const job of [JOB, compile, ofNix])
    for (const before of [undefined, 1, IMAGE_SANDBOX_REVISION, IMAGE_SANDBOX_REVISION + 1]) {
      const world = new World()
      const old = world.node('old', at(before))
      world.submit('first', [job])
      world.buildAll()
      assert.equal(world.submit('same', [job]).state, 'done')
      old.down()
      world.node('new', at(IMAGE_SANDBOX_REVISION))
      world.submit('second', [job])
      world.buildAll()
      assert.equal(
        world.step('second', 'a').cached,
        job !== JOB || before === IMAGE_SANDBOX_REVISION,
      )
    }
})

test('sandboxes: a job that needs writable images does not join an attempt without them', () => {
  const world = new World()
  world.node('old', at(1))
  world.submit('first', [JOB])
  const node = world.node('new', at(IMAGE_SANDBOX_REVISION))
  world.submit('second', [{ ...JOB, needs: { ...JOB.needs, features: ['writable-images'] } }])
  node.take()
  assert.deepEqual(node.names, ['a'])
})

test('sandboxes: a lease that is sent again has the same action', () => {
  const world = new World()
  const node = world.node('old', at(1))
  world.submit('r', [JOB])
  const [first, second] = [node.receive(), node.receive()].map((told) => told?.grants[0]?.action)
  assert.deepEqual(second, first ?? assert.fail())
})

test('sandboxes: the builds of a verification have one revision, of which there are enough workers', () => {
  for (const revisions of [
    [1, IMAGE_SANDBOX_REVISION, IMAGE_SANDBOX_REVISION],
    [1, IMAGE_SANDBOX_REVISION, 1],
  ]) {
    const world = new World()
    const nodes = revisions.map((one, index) =>
      world.node(`n${index}`, { ...at(one), speed: 3 - index }),
    )
    world.submit('r', [{ ...JOB, run: { ...JOB.run, verify: 2 } }])
    world.pass(2_000)
    assert.deepEqual(
      nodes.map(({ names }) => names.length === 1),
      revisions.map((one) => one === revisions[2]),
    )
  }
})

test('sandboxes: a relay forwards a lease only to the revision in its action', () => {
  for (const revisions of [
    [1, IMAGE_SANDBOX_REVISION],
    [IMAGE_SANDBOX_REVISION, 1],
  ])
    for (const cpus of [
      [1, 4],
      [4, 1],
    ]) {
      const world = new TreeWorld()
      const root = world.node('root')
      const parent = world.node('relay', { parent: root })
      const leaves = revisions.map((one, index) =>
        world.node(`n${one}`, { parent, cpus: cpus[index] ?? 1, environment: imageAt(one) }),
      )
      world.pass(25_000)
      root.submit(
        'r',
        ['a', 'b', 'c', 'd', 'e'].map((name) => derivation(name, { image: ['debian'] })),
      )
      world.pass(5_000)
      const granted = [...root.scheduler.state.attempts.values()].filter(
        ({ runner }) => runner !== undefined,
      )
      assert.deepEqual(
        leaves.map(({ names }) => names.length),
        cpus,
      )
      assert(granted.length >= 5)
      for (const attempt of granted)
        assert.equal(attempt.runner?.name, `n${sandboxOfAttempt(attempt)}`)
    }
})

test('sandboxes: the results of emulators and virtual machines are hits, also while their worker is offline', () => {
  const emulated = { ...imageAt(IMAGE_SANDBOX_REVISION), machine: 'riscv64-linux' }
  const guest = {
    ...imageAt(IMAGE_SANDBOX_REVISION),
    vm: { isAccelerated: true, kernel: sha('kernel') },
  }
  const variant = { host: JOB.system, args: ['more'], env: {}, inputs: {} }
  for (const [where, job] of [
    [emulated, { ...JOB, variants: [{ ...variant, machine: emulated.machine }] }],
    [emulated, { ...JOB, variants: [{ ...variant, machine: JOB.system }] }],
    [guest, inVirtualMachine(JOB, { isRoot: false })],
  ] satisfies [Environment, Derivation][]) {
    const world = new World()
    const node = world.node('n1', { environments: [where] })
    world.submit('first', [job])
    world.buildAll()
    assert.equal(world.submit('second', [job]).state, 'done')
    node.down()
    assert.equal(world.submit('third', [job]).state, 'done')
  }
})
