/**
 * The canonical bytes of every hashed or signed object, against files that never change: stores, journals
 * and signatures of older versions hold these bytes.
 */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { decodeAction, encodeAction } from '../../src/wire/jobs/action.ts'
import { encodeObject } from '../../src/wire/codec/cbor.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { jobKey } from '../../src/wire/jobs/derivation.ts'
import { resolveDerivation } from '../../src/wire/jobs/derivation-fields.ts'
import { fingerprintOf } from '../../src/wire/jobs/environment.ts'
import { JournalRecord } from '../../src/wire/work/journal-records.ts'
import {
  countersignResult,
  decodeSignedResult,
  encodeSignedResult,
  verifySignedResult,
  signResult,
} from '../../src/wire/jobs/result.ts'
import { decodeTree, encodeTree, type Entry } from '../../src/wire/core/tree.ts'
import { assertGolden, golden } from './golden-files.ts'
import { ACTION, BUILDER, DERIVATION, OWNER, RESULT, TREE } from './samples.ts'

const zlib: Entry = { kind: 'dir', digest: sha256('zlib-dev'), size: 55 }

test('golden: the encoding of a tree is stable', async () => {
  const bytes = await assertGolden('tree-v1', encodeTree(TREE.toReversed()))
  assert.deepEqual(decodeTree(bytes), TREE)
})

test('golden: the encoding of the empty tree is stable', async () => {
  const bytes = await assertGolden('tree-empty-v1', encodeTree([]))
  assert.deepEqual(decodeTree(bytes), [])
})

test('golden: the key of a job is the digest of its resolved derivation', async () => {
  const resolved = resolveDerivation(DERIVATION, () => zlib)
  assert(resolved !== undefined)
  assert.equal(jobKey(resolved), (await golden('job-key-v1')).digest)
})

test('golden: the encoding of an action is stable', async () => {
  const bytes = await assertGolden('action-v1', encodeAction(ACTION))
  assert.deepEqual(decodeAction(bytes), ACTION)
})

test('golden: an environment fingerprint is stable', async () => {
  const environment = {
    system: 'x86_64-linux',
    base: sha256('base'),
    tools: { flex: sha256('flex'), m4: null, unused: sha256('x') },
  }
  assert.equal(fingerprintOf(environment, ['flex', 'm4']), (await golden('fingerprint-v1')).digest)
})

test('golden: the encoding of a countersigned result is stable', async () => {
  const signed = countersignResult(signResult(RESULT, BUILDER), OWNER)
  const bytes = await assertGolden('signed-result-v1', encodeSignedResult(signed))
  assert.deepEqual(verifySignedResult(decodeSignedResult(bytes), { countersigned: true }), RESULT)
})

test('golden: the encoding of a journal record is stable', async () => {
  const fact: JournalRecord = {
    type: 'pinned',
    request: 'r-23456789abcd',
    derivation: 'hello',
    action: sha256('action'),
    outputs: RESULT.outputs,
    cached: false,
    log: RESULT.log,
    exitCode: 0,
  }
  await assertGolden('fact-v1', encodeObject(JournalRecord, fact))
})
