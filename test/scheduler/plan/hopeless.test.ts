/** Tests that jobs that no known node can run eventually fail with the reason. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { UNSATISFIABLE_TIMEOUT_MS } from '../../../src/scheduler/plan/waiting.ts'
import { derivation, environment } from '../samples.ts'
import { World } from '../world.ts'

test('a job that no node can run times out, unless an offline node matches or the request has a longer wait limit', () => {
  const world = new World()
  const node = world.node('n1', { environments: [environment({ tools: { cobc: null } })] })
  const away = world.node('old', { environments: [environment({ tools: { ghc: '1' } })] })
  away.down()
  world.submit('never', [derivation('a', { tools: ['cobc'] })])
  world.submit('patient', [derivation('a', { tools: ['cobc'] })], { waitLimitMs: 3_600_000 })
  world.submit('away', [derivation('b', { tools: ['ghc'] })])
  node.take()
  world.pass(UNSATISFIABLE_TIMEOUT_MS - 10_000)
  assert.equal(world.request('never').state, 'active')
  world.pass(20_000)
  assert.equal(world.request('never').state, 'failed')
  const { failure } = world.step('never', 'a')
  assert.equal(failure?.code, 'MESH0301')
  assert.match(failure.message, /tool cobc missing/)
  assert.equal(world.request('patient').state, 'active')
  assert.equal(world.request('away').state, 'active')
})

test('a job keeps waiting, instead of failing as unsatisfiable, while the mesh has no workers', () => {
  const world = new World()
  world.submit('r', [derivation('a')])
  world.pass(3 * UNSATISFIABLE_TIMEOUT_MS)
  assert.equal(world.request('r').state, 'active')
  world.node('n1')
  world.buildAll()
  assert.equal(world.request('r').state, 'done')
})

test('unsatisfiable jobs: the error names a worker that cannot run any builds, and says why', () => {
  const world = new World()
  const node = world.node('n1', { environments: [] })
  node.note = 'no builds are run here: programs do not run in /data'
  node.tell()
  world.submit('r', [derivation('a')], { noWait: true })
  world.pass(10_000)
  assert.match(
    world.step('r', 'a').failure?.message ?? '',
    /builds anything: n1: no builds are run here/,
  )
})
