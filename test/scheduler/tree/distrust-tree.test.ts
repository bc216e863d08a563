/** Tests revoking nodes below a relay: the relay returns their leases, and their results are rejected. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { derivation } from '../samples.ts'
import { TreeWorld, type TreeNode } from '../tree-world.ts'

function revoke(at: TreeNode, { peerId, name }: TreeNode): void {
  const node = { peerId, name }
  at.apply({ type: 'revoked', node, by: 'ann', sinceWall: 0, rebuild: false })
}

function tree(): { world: TreeWorld; root: TreeNode; middle: TreeNode; bad: TreeNode } {
  const world = new TreeWorld()
  const root = world.node('root')
  const middle = world.node('middle', { parent: root })
  const bad = world.node('bad', { parent: middle, cpus: 2 })
  world.pass(25_000)
  return { world, root, middle, bad }
}

test('distrust: a revocation at the root ends an attempt that runs below a relay', () => {
  const { world, root, middle, bad } = tree()
  root.submit('r', [derivation('a', { run: { retries: 0 } })])
  assert.deepEqual(bad.names, ['a'])
  const [attempt] = root.step('r', 'a').job?.attempts ?? []
  const good = world.node('good', { parent: middle, cpus: 2 })
  revoke(root, bad)
  assert.deepEqual([attempt?.node.name, attempt?.cause], ['middle', 'revoked'])
  world.pass(5_000)
  assert.deepEqual([good.names, bad.names], [['a'], []], 'the middle has not heard of it')
  revoke(middle, bad)
  bad.disconnect()
  assert.equal(root.step('r', 'a').job?.infraFailures, 0)
  good.finish()
  assert.equal(root.request('r').state, 'done')
  assert.equal(root.step('r', 'a').builtBy[0]?.by, good.peerId)
})

test('distrust: a relay returns the lease of a revoked child without counting a failure', () => {
  const { world, root, middle, bad } = tree()
  root.submit('r', [derivation('a', { run: { retries: 0 } })])
  assert.equal(middle.relayed[0]?.runner?.peerId, bad.peerId)
  const good = world.node('good', { parent: middle, cpus: 2 })
  revoke(middle, bad)
  bad.disconnect()
  world.pass(5_000)
  const job = root.step('r', 'a').job
  assert.deepEqual(
    job?.attempts.map(({ state }) => state),
    ['cancelled', 'building'],
  )
  assert.match(job?.attempts[0]?.error ?? '', /taken back from bad: it was revoked by ann/)
  assert.deepEqual([job?.infraFailures, good.names], [0, ['a']])
})

test('distrust: a result forwarded by a relay that is unaware of the revocation is rejected', () => {
  const { world, root, middle, bad } = tree()
  root.submit('r', [derivation('a')])
  middle.isSilent = true
  revoke(root, bad)
  bad.finish()
  middle.isSilent = false
  world.pass(5_000)
  assert.equal(root.step('r', 'a').phase, 'open')
  assert.deepEqual(bad.names, [], 'what it was given since is taken back')
  revoke(middle, bad)
  bad.disconnect()
  const good = world.node('good', { parent: middle, cpus: 2 })
  world.pass(30_000)
  assert.deepEqual(good.names, ['a'])
  good.finish()
  assert.equal(root.step('r', 'a').builtBy[0]?.by, good.peerId)
  assert.equal(root.step('r', 'a').job?.infraFailures, 0)
})

test('distrust: an attempt below a revoked relay is adopted when its worker reconnects to another parent', () => {
  const { world, root, middle, bad } = tree()
  root.submit('r', [derivation('a', { run: { retries: 0 } })])
  revoke(root, middle)
  middle.disconnect()
  bad.disconnect()
  bad.connect(root)
  world.pass(2_000)
  bad.finish()
  const [attempt, ...others] = root.step('r', 'a').job?.attempts ?? []
  assert.deepEqual([attempt?.state, others], ['done', []])
  assert.equal(root.request('r').state, 'done')
})

test('distrust: an attempt cut off by a revoked relay is lost without blaming its worker', () => {
  const { world, root, middle, bad } = tree()
  root.submit('r', [derivation('a')])
  revoke(root, middle)
  middle.disconnect()
  bad.disconnect()
  world.pass(15_000)
  const [attempt] = root.step('r', 'a').job?.attempts ?? []
  assert.deepEqual([attempt?.state, attempt?.cause], ['lost', 'unheard'])
})
