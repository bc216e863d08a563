/** The bounds of the table of private paths, and what ends them. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import {
  MEMBER_PRIVATE_PATHS_MAX,
  PRIVATE_PATHS_MAX,
  PrivatePaths,
} from '../../src/scheduler/state/private-paths.ts'
import { peerOf, sha } from './samples.ts'

const digest = sha('content')
const ownerOf = (name: string, socket = 'local') => ({
  user: `${name}/${socket}`,
  holder: peerOf(name),
})
const decisionsOf = (count: number) =>
  Array.from({ length: count }, (_, at) => ({
    path: `/nix/store/${at}-name`,
    content: digest,
    closure: { digest, size: 1 },
  }))

test('private paths: a member displaces only its own, and a full table takes from the largest', () => {
  const table = new PrivatePaths()
  const small = ownerOf('small')
  table.add(small, decisionsOf(10))
  const many = decisionsOf(MEMBER_PRIVATE_PATHS_MAX + 1)
  const large = Array.from({ length: 6 }, (_, at) => ownerOf(`large-${at}`))
  table.add(ownerOf('large-0'), many)
  assert.equal(table.countOf(ownerOf('large-0')), MEMBER_PRIVATE_PATHS_MAX)
  assert.equal(table.find(ownerOf('large-0'), '0'), undefined)
  for (const owner of large) table.add(owner, many)
  assert.equal(table.countOf(small), 10)
  assert.equal(
    large.reduce((sum, one) => sum + table.countOf(one), 10),
    PRIVATE_PATHS_MAX,
  )
})

test('private paths: they belong to a user and a key, and go with its revocation or that of their builder', () => {
  const table = new PrivatePaths()
  const [ann, bob, eve] = [ownerOf('ann'), ownerOf('bob'), ownerOf('eve')]
  const built = { by: peerOf('worker'), atWall: 50 }
  for (const owner of [ann, eve]) table.add(owner, decisionsOf(1))
  table.add(
    bob,
    decisionsOf(1).map((one) => ({ ...one, built })),
  )
  assert.equal(table.find(ownerOf('ann', 'shared'), '0'), undefined)
  assert.equal(table.find({ ...ann, holder: peerOf('later') }, '0'), undefined)
  const counts = () => [ann, bob, eve].map((owner) => table.countOf(owner))
  table.revoke(ann.holder, 100)
  table.revoke(built.by, 51)
  assert.deepEqual(counts(), [0, 1, 1])
  table.revoke(built.by, 50)
  assert.deepEqual(counts(), [0, 0, 1])
})
