/** A member may use only a few user names, since extra names would give it more than its fair share. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { systemRandom } from '../../../src/base/random.ts'
import { CallerAuthenticator } from '../../../src/node/trust/caller-authenticator.ts'
import { FULL_PERMISSIONS } from '../../../src/node/trust/peer-permissions.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { signCallerProof } from '../../../src/wire/trust/proof.ts'
import type { Role } from '../../../src/wire/trust/roles.ts'
import { TrustState } from '../../../src/wire/trust/trust-state.ts'
import { StepClock } from '../../store/support.ts'
import { signerOf } from '../../wire/samples.ts'
import { certify, FIRST, MEMBER, PROOF } from '../../wire/trust/samples.ts'

const root = new CallerAuthenticator({
  clock: new StepClock(),
  random: systemRandom(),
  signer: signerOf('root'),
  name: 'root',
  trustState: new TrustState(FIRST.peerId),
  certificate: () => undefined,
  standingOf: () => undefined,
  own: () => FULL_PERMISSIONS,
})

function userOf(user: string, roles: Role[]): string {
  const subject = sha256(user)
  const certificate = certify({ name: 'ann', roles })
  const proof = signCallerProof(
    { ...PROOF, holder: MEMBER.peerId, certificate, user, subject },
    MEMBER,
  )
  return root.judge({ proof }, subject, 'question').user
}

test('principals: a member may act for itself and its socket users, a relay for all its descendants', () => {
  for (const user of ['ann', 'ann/local', 'ann/shared']) {
    assert.equal(userOf(user, ['worker', 'client']), user)
    assert.equal(userOf(user, ['relay']), user)
  }
  for (const user of ['ann/1', 'ann/local/2', 'ann/']) {
    assert.throws(() => userOf(user, ['worker', 'client']), {
      code: 'MESH0603',
      message: `ann asks in the name of ${user}`,
    })
    assert.equal(userOf(user, ['relay']), user)
  }
})
