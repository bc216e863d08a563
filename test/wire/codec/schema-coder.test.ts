/** Tests that the fast coder agrees with dag-cbor and zod on messages and journal records. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as dagCbor from '@ipld/dag-cbor'
import { z } from 'zod'
import { CborReader } from '../../../src/wire/codec/cbor-reader.ts'
import {
  decodeCanonical,
  decodeCbor,
  encodeCbor,
  encodeIntoSharedBuffer,
  encodeObject,
  parseWith,
} from '../../../src/wire/codec/cbor.ts'
import { JournalRecord } from '../../../src/wire/work/journal-records.ts'
import { compiledCodecFor } from '../../../src/wire/codec/schema-coder.ts'
import { WorkMessage } from '../../../src/wire/work/work-messages.ts'
import { mutateCbor } from '../../fuzz/mutate-cbor.ts'
import { FACTS, MESSAGES } from '../../fuzz/samples.ts'
import { Dice } from '../../sim/dice.ts'
import { FIRST_SEED, sampleOf } from '../../support/sample.ts'

const SEED = FIRST_SEED + 20_261_222
const CHANGES = sampleOf(6_000)

const reader = new CborReader()
/** Decodes on the fast path. Returns undefined if the slow path is needed. */
const fast = (schema: z.ZodType, bytes: Uint8Array): unknown =>
  reader.decode(bytes, compiledCodecFor(schema).read)

/** Returns the result of `make`, or undefined if it throws. */
function accepted<T>(make: () => T): T | undefined {
  try {
    return make()
  } catch {
    return undefined
  }
}

const plain = <T>(schema: z.ZodType<T>, bytes: Uint8Array): T | undefined =>
  accepted(() => parseWith(schema, decodeCbor(bytes, 'it'), 'it'))
const plainBytes = <T>(schema: z.ZodType<T>, value: T): Uint8Array | undefined =>
  accepted(() => dagCbor.encode(z.encode(schema, value)))

/** Replaces a random byte, which can produce overlong headers, invalid UTF-8 or unsorted keys. */
function changedByte(dice: Dice, bytes: Uint8Array): Uint8Array {
  const at = dice.between(0, bytes.byteLength - 1)
  return bytes.with(at, dice.between(0, 255))
}

function readsAlike<T>(schema: z.ZodType<T>, values: readonly T[]): void {
  const samples = values.map((value) => encodeObject(schema, value))
  for (const sample of samples) {
    assert.deepEqual(fast(schema, sample), plain(schema, sample))
    assert.notEqual(fast(schema, sample), undefined, 'samples go the fast way')
  }
  const dice = new Dice(SEED)
  let fastCount = 0
  for (let change = 0; change < CHANGES; change++) {
    const sample = dice.pick(samples)
    const bytes = dice.chance(0.3) ? changedByte(dice, sample) : mutateCbor(dice, sample, samples)
    const read = bytes === undefined ? undefined : fast(schema, bytes)
    if (bytes === undefined || read === undefined) continue
    fastCount++
    if (reader.isExact) assert.equal(hex(encodeObject<unknown>(schema, read)), hex(bytes))
    const value = plain(schema, bytes)
    assert.deepEqual(read, value, `change ${change}`)
    // Fields and keys are in the same order as well.
    assert.equal(JSON.stringify(read), JSON.stringify(value), `change ${change}`)
  }
  assert(fastCount > CHANGES / 20, `${fastCount} of ${CHANGES} changes went the fast way`)
}

function writesAlike<T>(schema: z.ZodType<T>, values: readonly T[]): void {
  const samples = values.map((value) => encodeCbor(value))
  const dice = new Dice(SEED)
  let validCount = 0
  for (let change = 0; change < CHANGES; change++) {
    const bytes = mutateCbor(dice, dice.pick(samples), samples)
    const value = bytes === undefined ? undefined : accepted(() => decodeCbor(bytes, 'it'))
    if (value === undefined) continue
    // The mutated value may violate the schema, which happens only in tests.
    const written = accepted(() => encodeObject<unknown>(schema, value))
    assert.deepEqual(hex(written), hex(plainBytes<unknown>(schema, value)), `change ${change}`)
    validCount += Number(written !== undefined)
  }
  assert(validCount > CHANGES / 20, `${validCount} of ${CHANGES} changes left something valid`)
}

const hex = (bytes: Uint8Array | undefined): string | undefined =>
  bytes === undefined ? undefined : Buffer.from(bytes).toString('hex')

test('schema-coder: decodes mutated messages like dag-cbor and zod', () =>
  readsAlike(WorkMessage, MESSAGES))

test('schema-coder: encodes mutated messages like dag-cbor and zod', () =>
  writesAlike(WorkMessage, MESSAGES))

test('schema-coder: decodes mutated journal records like dag-cbor and zod', () =>
  readsAlike(JournalRecord, FACTS))

test('schema-coder: encodes mutated journal records like dag-cbor and zod', () =>
  writesAlike(JournalRecord, FACTS))

test('schema-coder: handles schema types that no message uses', () => {
  const Hex = z.codec(z.instanceof(Uint8Array), z.string(), {
    decode: (bytes) => Buffer.from(bytes).toString('hex'),
    encode: (text) => new Uint8Array(Buffer.from(text, 'hex')),
  })
  const Node = z.object({
    id: Hex,
    get children() {
      return z.array(Node)
    },
  })
  const leaf = { id: '01', children: [] }
  const odd: readonly (readonly [z.ZodType, unknown])[] = [
    [Node, { id: '00', children: [leaf, { id: '02', children: [leaf] }] }],
    [z.union([z.object({ a: Hex }), z.array(Hex)]), ['0a', '0b']],
    [z.looseObject({ a: Hex }), { a: '0a', more: 1 }],
    [z.object({ a: Hex.optional(), b: Hex.nullable() }), { b: null, unknown: 1 }],
    [z.record(z.string(), Hex), { a: '0a', b: '0b' }],
    [z.tuple([Hex], z.number()), ['0a', 1, 2]],
    [z.string().trim(), ' a '],
    [z.intersection(z.object({ a: Hex }), z.object({ b: z.number() })), { a: '0a', b: 1 }],
  ]
  for (const [schema, value] of odd) {
    const bytes = encodeObject(schema, value)
    assert.equal(hex(bytes), hex(plainBytes(schema, value)))
    const read = fast(schema, bytes)
    if (read !== undefined) assert.deepEqual(read, plain(schema, bytes))
  }
})

test('schema-coder: bytes that would re-encode differently are rejected as non-canonical', () => {
  const cases: readonly (readonly [z.ZodType, unknown, unknown])[] = [
    [z.object({ a: z.int().default(1) }), { a: 1 }, {}],
    [z.object({ a: z.union([z.object({}), z.int()]) }), { a: {} }, { a: { unknown: 1 } }],
    [z.object({ a: z.int() }), { a: 1 }, { a: 1, b: 2 }],
  ]
  for (const [schema, whole, other] of cases) {
    assert.throws(() => decodeCanonical(schema, encodeCbor(other), 'it'), /canonical encoding/)
    assert.deepEqual(decodeCanonical(schema, encodeCbor(whole), 'it'), whole)
  }
})

test('schema-coder: batch encoding gives the same bytes as encoding each value', () => {
  const alone = FACTS.map((fact) => encodeObject(JournalRecord, fact))
  assert.deepEqual(encodeIntoSharedBuffer(JournalRecord, FACTS), alone)
  const wrong = { type: 'epoch', epoch: -1 }
  assert.throws(() => encodeIntoSharedBuffer<unknown>(JournalRecord, [...FACTS, wrong]), z.ZodError)
})

test('schema-coder: caching a successful regex check does not let an invalid string pass', () => {
  const Name = z.object({ name: z.string().regex(/^[a-z]+$/) })
  for (const name of ['abc', 'abc', 'ab!', 'ab!', 'abd']) {
    const expected = name.endsWith('!') ? undefined : { name }
    assert.deepEqual(fast(Name, encodeCbor({ name })), expected)
  }
})

test("schema-coder: the writer's string cache does not confuse similar strings", () => {
  const Names = z.array(z.string().regex(/^[a-zä]*$/))
  // The first three have the same length and the same last letter.
  const names = ['abc', 'bbc', 'äbc', 'abc', '', 'a'.repeat(64), 'ä'.repeat(64), 'a'.repeat(65)]
  for (const all of [names, names.toReversed(), [...names, ...names]]) {
    assert.equal(hex(encodeObject(Names, all)), hex(dagCbor.encode(all)))
    assert.throws(() => encodeObject(Names, [...all, 'a!c']), z.ZodError)
  }
})

test("schema-coder: the reader's string cache does not confuse similar strings", () => {
  const Names = z.array(z.string())
  const names = [
    '',
    'a',
    'a',
    'ab',
    'abc',
    'abd',
    'abd',
    'abcd',
    'abce',
    'bbce',
    'äbc',
    'äbc',
    'öbc',
  ]
  assert.deepEqual(fast(Names, encodeCbor(names)), names)
  assert.equal(fast(Names, encodeCbor(['abcdef', 'abcdef']).subarray(0, -1)), undefined)
})
