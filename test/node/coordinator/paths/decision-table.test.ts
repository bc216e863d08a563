/** Which private decisions count. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { PathDecisionTable } from '../../../../src/node/coordinator/paths/decision-table.ts'
import { PrivatePaths } from '../../../../src/scheduler/state/private-paths.ts'
import { peerOf, sha } from '../../../scheduler/samples.ts'

test('decision table: a private path that is decided after the revocation of its builder does not count', () => {
  const [owner, worker] = [{ user: 'laptop/local' }, peerOf('worker')]
  const revoked = new Map([[worker, { sinceWall: 50 }]])
  const state = { nodeFacts: { revoked }, privatePaths: new PrivatePaths() }
  // oxlint-disable-next-line typescript/no-unsafe-type-assertion -- a private lookup reads only these parts
  const table = new PathDecisionTable({ driver: { scheduler: { state } } } as never)
  const builtAt = (atWall: number) => ({
    path: `/nix/store/${atWall}-name`,
    content: sha('content'),
    closure: { digest: sha('closure'), size: 1 },
    built: { by: worker, atWall },
  })
  state.privatePaths.add(owner, [builtAt(49), builtAt(50)])
  assert.deepEqual(table.findPrivate(owner, '49'), builtAt(49))
  assert.equal(table.findPrivate(owner, '50'), undefined)
})
