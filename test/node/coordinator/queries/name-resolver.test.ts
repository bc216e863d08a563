/** Resolving the names that users type to requests and jobs. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { NameResolver } from '../../../../src/node/coordinator/queries/name-resolver.ts'
import { derivation } from '../../../scheduler/samples.ts'
import { World } from '../../../scheduler/world.ts'

test('name-resolver: a job name given for a request gets a hint on how to show the job', () => {
  const world = new World()
  const request = world.submit('r', [derivation('lib')])
  const names = new NameResolver(world.scheduler.state)
  assert.equal(names.request(request.wire.id.slice(2, 9)), request)
  assert.throws(() => names.request('lib'), {
    code: 'MESH0601',
    message: 'no request is called "lib"',
    hints: ['list them: mesh requests', 'show the job: mesh jobs show lib'],
  })
  assert.throws(() => names.request('bil'), { hints: ['list them: mesh requests'] })
})

test('name-resolver: a request is found by the name that lists show', () => {
  const world = new World()
  const request = world.submit('site.mesh.toml', [derivation('lib')])
  world.submit('other', [derivation('app')])
  const names = new NameResolver(world.scheduler.state)
  assert.equal(names.request('site.mesh.toml'), request)
  assert.equal(names.step('site.mesh.toml'), request.steps.get('lib'))
})

test('name-resolver: without a root, an unknown name gives "unreachable" instead of "not found"', () => {
  const world = new World()
  const names = new NameResolver(world.scheduler.state, { isCutOff: true })
  const unknown = { code: 'MESH0120', message: /the root, which may know it, is unreachable/ }
  assert.throws(() => names.request('r-nppa7kyn23tc'), unknown)
  assert.throws(() => names.step('lib'), unknown)
})
