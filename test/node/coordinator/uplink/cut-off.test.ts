/** Responses and messages of a node that cannot reach its root. */
import assert from 'node:assert/strict'
import { test, type TestContext } from 'node:test'
import { systemClock, type Clock } from '../../../../src/base/clock.ts'
import { MeshError } from '../../../../src/base/errors.ts'
import { PARENT_LOSS_TIMEOUT_MS } from '../../../../src/node/coordinator/uplink/uplink-session.ts'
import { Status } from '../../../../src/wire/api/api.ts'
import { mesh, ownClient, startNode, type NodeHere } from '../../nodes-here.ts'
import { signerOf } from '../../../wire/samples.ts'

const NOWHERE = '/ip4/127.0.0.1/tcp/1'

/** Waits until dialing the node's first parent has failed, and returns that parent's status. */
async function triedParent(t: TestContext, node: NodeHere): Promise<Status['parents'][number]> {
  const client = await ownClient(t, node)
  for (;;) {
    const [parent] = (await client.json(Status, '/api/status')).parents
    assert(parent !== undefined)
    if (parent.error !== null) return parent
  }
}

test("a node that cannot reach the root lists only its own subtree's requests, and says so", async (t) => {
  const node = await startNode(t, 'alone', { roles: 'store', flags: ['--parent', NOWHERE] })
  const env = { MESH_DATA: node.directory }
  const note = 'note: the root is unreachable: this covers only alone and the nodes below it\n'
  assert((await mesh(env, 'requests')).startsWith(note))
  assert.equal(await mesh(env, 'requests', '--json'), `${note}[]\n`)
  const root = await startNode(t, 'root')
  assert.doesNotMatch(await mesh({ MESH_DATA: root.directory }, 'requests'), /note/)
})

test('cut-off: mesh root ls fails instead of listing the node as the only root', async (t) => {
  const system = systemClock()
  let aheadMs = 0
  const clock: Clock = { ...system, nowMs: () => system.nowMs() + aheadMs }
  const node = await startNode(t, 'alone', { roles: 'store', flags: ['--parent', NOWHERE], clock })
  aheadMs = PARENT_LOSS_TIMEOUT_MS
  const env = { MESH_DATA: node.directory }
  assert.match(await mesh(env, 'jobs'), /this covers only alone/)
  await assert.rejects(mesh(env, 'root', 'ls'), { code: 'MESH0120' })
})

test("cut-off: the error names the root's address once, with the reason", async (t) => {
  const node = await startNode(t, 'alone', { roles: 'store', flags: ['--parent', NOWHERE] })
  await triedParent(t, node)
  const env = { MESH_DATA: node.directory }
  await assert.rejects(mesh(env, 'jobs'), {
    code: 'MESH0120',
    message: `the root cannot be reached: ${NOWHERE}: connect ECONNREFUSED`,
    hints: [
      'submitted requests are kept and sent when the root is back; repeat other commands then',
      'see more: mesh status',
    ],
  })
  assert.match(
    await mesh(env, 'status'),
    new RegExp(`^  parent   ${NOWHERE}  not connected: connect ECONNREFUSED$`, 'm'),
  )
})

test('cut-off: a root that rejects the node is reported with its own code and hints', async (t) => {
  const root = await startNode(t, 'root', { flags: ['--allow', signerOf('somebody').peerId] })
  const [address = ''] = root.ready.listen
  const node = await startNode(t, 'stranger', { roles: 'store', flags: ['--parent', address] })
  const hints = ['join its mesh: mesh token create there, mesh-node join TOKEN here']
  const { code, hints: told } = await triedParent(t, node)
  assert.deepEqual([code, told], ['MESH0123', hints])
  await assert.rejects(mesh({ MESH_DATA: node.directory }, 'jobs'), (error) => {
    assert(error instanceof MeshError)
    assert.deepEqual(error.hints, [...hints, 'see more: mesh status'])
    return true
  })
})
