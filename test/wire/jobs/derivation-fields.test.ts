/** The key, the kind of slot and the audit's copy, which follow from the table of a derivation's fields. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { test } from 'node:test'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { actionDigest, makeAction } from '../../../src/wire/jobs/action.ts'
import {
  resolveDerivation,
  slotKindOf,
  standaloneCopy,
} from '../../../src/wire/jobs/derivation-fields.ts'
import { DerivationWire, jobKey, type Derivation } from '../../../src/wire/jobs/derivation.ts'
import { signingDigestOfRequest } from '../../../src/wire/work/submission-signature.ts'
import { builtOutput, DIRECT, SAMPLES } from './derivation-samples.ts'

const resolve = (derivation: Derivation) =>
  resolveDerivation(derivation, builtOutput) ?? assert.fail()
const keyOf = (derivation: Derivation) => jobKey(resolve(derivation))
const EXTENDED: Derivation = { ...DIRECT, extensions: { required: { a: 1 }, optional: { b: 2 } } }

test('fields: jobs have the keys, actions, slots and signatures that 0.5 gave them', () => {
  const digests = Object.entries(SAMPLES).map(([title, derivation]) => {
    const { name, system } = derivation
    const subject = signingDigestOfRequest({
      id: 'r-23456789abcd',
      graph: { v: 1, name: 'g', derivations: [derivation], wanted: [name] },
      priority: 50,
      keepGoing: true,
      noWait: false,
      takesCopy: true,
      waitLimitMs: 5,
    })
    const action = actionDigest(makeAction(resolve(derivation), { system }, sha256('host'), 2))
    return [
      title,
      { key: keyOf(derivation), action, slot: slotKindOf(derivation) ?? null, subject },
    ]
  })
  const golden = new URL('../../fixtures/golden/derivations-0.5.json', import.meta.url)
  assert.deepEqual(Object.fromEntries(digests), JSON.parse(readFileSync(golden, 'utf8')))
})

test('fields: the objects in a derivation have the fields of 0.5, which the subject of a signature covers', () => {
  const { needs, run, vm, variants, fetch } = DerivationWire.shape
  assert.deepEqual(
    [needs, run, vm.unwrap(), variants.element, fetch.unwrap()].map(({ shape }) =>
      Object.keys(shape).join(' '),
    ),
    [
      'cpus memoryBytes diskBytes features',
      'timeoutMs maxSilentMs maxLogBytes retries maxOutputBytes fatal keepFailed verify credentials cache',
      'isRoot kernel',
      'host machine args env inputs image',
      'urls sha256',
    ],
  )
})

test("fields: an audit's copy has the job's key, and needs no other derivation", () => {
  for (const original of [...Object.values(SAMPLES), EXTENDED]) {
    const copy = DerivationWire.decode(
      DerivationWire.encode(standaloneCopy(resolve(original), original)),
    )
    const resolved = resolveDerivation(copy, () => undefined) ?? assert.fail()
    assert.equal(jobKey(resolved), keyOf(original))
    assert.deepEqual(
      [copy.needs, copy.run, copy.optional],
      [original.needs, original.run, undefined],
    )
  }
})

test('fields: a job is unresolved while an input, a layer or its kernel is unbuilt', () => {
  const pending = Object.entries(SAMPLES)
    .filter(([, derivation]) => resolveDerivation(derivation, () => undefined) === undefined)
    .map(([title]) => title)
  assert.deepEqual(pending, ['graph', 'built image', 'variants', 'vm with a kernel'])
})

test('fields: a required extension changes the key and the slot, and an optional one neither', () => {
  const optional = { ...DIRECT, extensions: { required: {}, optional: { b: 2 } } }
  assert.deepEqual([keyOf(optional), slotKindOf(optional)], [keyOf(DIRECT), slotKindOf(DIRECT)])
  const otherValue = { ...DIRECT, extensions: { required: { a: 2 } } }
  assert.equal(new Set([DIRECT, EXTENDED, otherValue].map(keyOf)).size, 3)
  assert.notEqual(slotKindOf(EXTENDED), slotKindOf(DIRECT))
})
