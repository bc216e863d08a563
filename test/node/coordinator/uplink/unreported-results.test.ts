/** Results built without the root are sent to it only once it knows their signers. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { UnreportedResults } from '../../../../src/node/coordinator/uplink/unreported-results.ts'
import { sha256 } from '../../../../src/wire/core/digest.ts'
import {
  countersignResult,
  signResult,
  type SignedResult,
} from '../../../../src/wire/jobs/result.ts'
import { OWNER, RESULT, signerOf } from '../../../wire/samples.ts'

function resultOf(builder: string): SignedResult {
  const signer = signerOf(builder)
  const by = { ...RESULT.builder, peerId: signer.peerId }
  const result = { ...RESULT, action: sha256(builder), builder: by }
  return countersignResult(signResult(result, signer), OWNER)
}

test('a result built while the root was offline is reported only once the parent knows both nodes that signed it', async () => {
  const unshared = new UnreportedResults()
  const [here, away] = [resultOf('here'), resultOf('away')]
  unshared.add([here, away])
  const known = new Set<string>()
  const told: SignedResult[] = []
  const share = (): Promise<void> =>
    unshared.share(
      (peerId) => known.has(peerId),
      async (results) => {
        told.push(...results)
      },
    )
  await share()
  known.add(here.builder.peerId)
  await share()
  assert.deepEqual(told, [], 'the owner is not known yet')
  known.add(OWNER.peerId)
  await share()
  assert.deepEqual([told, unshared.size], [[here], 1])
  known.add(away.builder.peerId)
  await share()
  assert.deepEqual([told, unshared.size], [[here, away], 0])
})

test('unreported-results: results are sent again after a failed send', async () => {
  const unshared = new UnreportedResults()
  const result = resultOf('here')
  unshared.add([result])
  const failure = new Error('the link broke')
  await assert.rejects(
    unshared.share(
      () => true,
      () => Promise.reject(failure),
    ),
    failure,
  )
  const told: SignedResult[] = []
  await unshared.share(
    () => true,
    async (results) => {
      told.push(...results)
    },
  )
  assert.deepEqual(told, [result])
})
