/** Two machines with copies of one data directory: one stays, the other one is refused, and both are named. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { DuplicateIdentities } from '../../../../src/node/coordinator/children/duplicate-identities.ts'

const NODE = { peerId: 'p', name: 'w1' }
const [A, B] = [
  { id: 'a', where: 'one:/data (10.0.0.1)' },
  { id: 'b', where: 'two:/data (10.0.0.2)' },
]

test('duplicate identities: a node that reconnects or restarts is accepted', () => {
  const duplicateIdentities = new DuplicateIdentities()
  duplicateIdentities.arrive(NODE, A, undefined, 0)
  duplicateIdentities.arrive(NODE, A, 'a', 0)
  duplicateIdentities.arrive(NODE, B, undefined, 0)
  duplicateIdentities.arrive(NODE, A, undefined, 0)
  assert.deepEqual(duplicateIdentities.problems(60_000), [])
})

test('duplicate identities: a second machine is rejected while the first is connected, and both are named', () => {
  const duplicateIdentities = new DuplicateIdentities()
  duplicateIdentities.arrive(NODE, A, undefined, 0)
  const text =
    'two machines use the identity of w1: one:/data (10.0.0.1) is connected, two:/data (10.0.0.2) is refused'
  const isRefused = { code: 'MESH0115', message: text }
  assert.throws(() => duplicateIdentities.arrive(NODE, B, 'a', 0), isRefused)
  assert.deepEqual(
    duplicateIdentities.problems(5_000),
    [],
    'it may be the end of an old connection',
  )
  assert.throws(() => duplicateIdentities.arrive(NODE, B, 'a', 20_000), isRefused)
  assert.deepEqual(duplicateIdentities.problems(20_000), [
    `${text}. What to do: mesh explain MESH0115`,
  ])
  assert.deepEqual(duplicateIdentities.problems(20 * 60_000), [])
})
