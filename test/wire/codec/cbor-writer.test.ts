/** Tests that the fast writer matches `@ipld/dag-cbor`, or falls back to it. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as dagCbor from '@ipld/dag-cbor'
import * as fc from 'fast-check'
import { CborWriter } from '../../../src/wire/codec/cbor-writer.ts'

const writer = new CborWriter()
const hex = (bytes: Uint8Array | undefined): string | undefined =>
  bytes === undefined ? undefined : Buffer.from(bytes).toString('hex')

test('cbor-writer: plain values encode exactly as with dag-cbor', async () => {
  const text = fc.string({ unit: 'binary', maxLength: 200 })
  const { value } = fc.letrec((tie) => ({
    value: fc.oneof(
      { maxDepth: 4 },
      text,
      fc.integer(),
      fc.maxSafeInteger(),
      fc.double({ noNaN: true, noDefaultInfinity: true, noInteger: true }),
      fc.boolean(),
      fc.constant(null),
      fc.uint8Array({ maxLength: 400 }),
      fc.array(tie('value'), { maxLength: 30 }),
      fc.dictionary(text, tie('value'), { maxKeys: 60 }),
    ),
  }))
  await fc.assert(
    fc.property(value, (one) => {
      assert.equal(hex(writer.encode(one)), hex(dagCbor.encode(one)))
    }),
  )
})

test('cbor-writer: an unsupported value is declined and does not affect later calls', async () => {
  await fc.assert(
    fc.property(fc.anything({ withBigInt: true, withDate: true, withMap: true }), (one) => {
      const bytes = writer.encode(one)
      if (bytes !== undefined) assert.equal(hex(bytes), hex(dagCbor.encode(one)))
      assert.equal(hex(writer.encode({ b: 1, a: 'x' })), 'a261616178616201')
    }),
  )
  for (const value of [undefined, { a: undefined }, 2 ** 60, NaN, 1n, new Date(0), new Map()])
    assert.equal(writer.encode(value), undefined)
})

test('cbor-writer: encodes headers of every width and values larger than its buffer', () => {
  for (const size of [23, 24, 255, 256, 65_535, 65_536, 3_000_000])
    for (const value of [size, -size, 'x'.repeat(size), 'ü'.repeat(size), new Uint8Array(size)])
      assert.equal(hex(writer.encode(value)), hex(dagCbor.encode(value)), String(size))
  assert.equal(hex(writer.encode(2 ** 40)), hex(dagCbor.encode(2 ** 40)))
})
