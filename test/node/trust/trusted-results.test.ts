/** Stored results of revoked members: hidden from everybody who looks, and replaced by those of others. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { fileDocument } from '../../../src/node/state/documents.ts'
import { TrustedResults } from '../../../src/node/trust/trusted-results.ts'
import { openActionCache } from '../../../src/store/action-cache.ts'
import { casRoutes } from '../../../src/store/http-routes.ts'
import { sha256, type Digest } from '../../../src/wire/digest.ts'
import { countersignResult, signResult, type SignedResult } from '../../../src/wire/result.ts'
import type { Signer } from '../../../src/wire/signature.ts'
import type { Revocation } from '../../../src/wire/trust/trust-fact.ts'
import { openMemoryBlobStore } from '../../../src/store/memory-blob-store.ts'
import { SKEW_MS } from '../../../src/wire/trust/greeting.ts'
import { log, serve, temporaryDirectory } from '../../store/support.ts'
import { OWNER, RESULT, signerOf } from '../../wire/samples.ts'

const JOB = RESULT.jobKey
const SINCE_MS = 24 * 3600_000

function resultOf(action: Digest, builder: Signer, endedAtWallMs: number): SignedResult {
  const { peerId } = builder
  const result = { ...RESULT, action, builder: { ...RESULT.builder, peerId }, endedAtWallMs }
  return countersignResult(signResult(result, builder), OWNER)
}

function revocationOf({ peerId }: Signer, sinceWallMs: number): Revocation {
  return {
    v: 1,
    mesh: OWNER.peerId,
    issuer: OWNER.peerId,
    atWallMs: 5_000,
    type: 'revocation',
    holder: peerId,
    name: 'bad',
    by: 'ann',
    reason: '',
    sinceWallMs,
  }
}

test('trusted-results: a withdrawal changes the invalidation stamp, also across a restart', async () => {
  using directory = temporaryDirectory()
  await using stored = await openActionCache({ log }, { directory: `${directory.path}/actions` })
  const open = () =>
    new TrustedResults(stored, undefined, fileDocument(directory.path, 'withdrawals'))
  const results = open()
  const before = results.invalidations
  await results.forgetBuilt('w1', { sinceWallMs: 0, untilWallMs: 1 })
  assert.notEqual(results.invalidations, before)
  assert.equal(open().invalidations, results.invalidations)
})

test('trusted-results: what a revoked member made since then is in no answer, until somebody else makes it', async (context) => {
  using directory = temporaryDirectory()
  await using stored = await openActionCache({ log }, { directory: directory.path })
  const [bad, good] = [signerOf('bad'), signerOf('good')]
  const revocations: Revocation[] = []
  const book = {
    revocations,
    revocationOf: (peerId: string) => revocations.find(({ holder }) => holder === peerId),
  }
  const results = new TrustedResults(stored, book)
  const [old, trusted, ...lies] = ['old', 'trusted', 'one', 'two', 'three', 'four'].map(sha256)
  assert(old !== undefined && trusted !== undefined)
  await results.put(resultOf(old, bad, SINCE_MS - SKEW_MS - 1))
  await results.put(resultOf(trusted, good, SINCE_MS))
  for (const action of lies) await results.put(resultOf(action, bad, SINCE_MS - SKEW_MS))
  assert.equal((await results.actionsOf(JOB)).length, 6)

  revocations.push(revocationOf(bad, SINCE_MS))
  assert.deepEqual(await results.actionsOf(JOB), [trusted, old])
  assert.equal((await results.find(old))?.result.builder.peerId, bad.peerId)
  const url = await serve(context, (request, response) => {
    void casRoutes({ store: openMemoryBlobStore(), actions: results, log })(request, response)
  })
  for (const action of lies) {
    assert.equal(await results.find(action), undefined)
    assert.equal((await fetch(`${url}/ac/${action}`)).status, 404)
  }
  assert.equal((await fetch(`${url}/ac/${trusted}`)).status, 200)

  const [first] = lies
  assert(first !== undefined)
  await results.put(resultOf(first, good, SINCE_MS))
  assert.equal((await results.find(first))?.result.builder.peerId, good.peerId)
  assert.equal(results.count, 6)
})

test('trusted-results: without a mesh every result counts', async () => {
  using directory = temporaryDirectory()
  await using stored = await openActionCache({ log }, { directory: directory.path })
  const results = new TrustedResults(stored, undefined)
  await results.put(resultOf(RESULT.action, signerOf('any'), 1))
  assert.deepEqual(await results.actionsOf(JOB), [RESULT.action])
  assert.notEqual(await results.find(RESULT.action), undefined)
})
