/** Tests that rejecting a large invalid message is cheap. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { z } from 'zod'
import { MeshError } from '../../../src/base/errors.ts'
import { decodeCbor, encodeCbor, parseWith } from '../../../src/wire/codec/cbor.ts'

const COUNT = 1_000

/** Returns a string schema that always fails, and a counter of its checks. */
function wrong(): { readonly schema: z.ZodType<string>; readonly looked: () => number } {
  let looked = 0
  const schema = z.string().refine(() => {
    looked += 1
    return false
  })
  return { schema, looked: () => looked }
}

const many = <T>(value: T): T[] => Array.from({ length: COUNT }, () => value)

test('cbor: validation of a list stops at the first invalid element', () => {
  const lists: readonly (readonly [
    what: string,
    make: (text: z.ZodType<string>) => z.ZodType,
    value: unknown,
  ])[] = [
    ['a list', (text) => z.array(text), many('x')],
    ['objects', (text) => z.array(z.object({ text })), many({ text: 'x' })],
    ['lists in a list', (text) => z.array(z.array(text).max(COUNT)), many(['x', 'x'])],
    ['tuples', (text) => z.array(z.tuple([text])), many(['x'])],
    [
      'a list that may be left out',
      (text) => z.object({ list: z.array(text).optional() }),
      { list: many('x') },
    ],
  ]
  for (const [what, make, value] of lists) {
    const { schema, looked } = wrong()
    assert.throws(() => parseWith(make(schema), value, what), { code: 'MESH0210' }, what)
    assert.equal(looked(), 1, what)
  }
})

test('cbor: a direct safeParse still reports all issues', () => {
  const { schema, looked } = wrong()
  const list = z.array(schema)
  assert.throws(() => parseWith(list, many('x'), 'list'))
  assert.equal(list.safeParse(many('x')).error?.issues.length, COUNT)
  assert.equal(looked(), 1 + COUNT)
})

test('cbor: a value with millions of items is rejected before it is allocated', () => {
  for (const part of ['4100', '8180', 'a1616100']) {
    const length = part.length / 2
    const count = Math.floor((16 * 1024 * 1024 - 5) / length)
    const bytes = Buffer.alloc(5 + count * length, part, 'hex')
    bytes.writeUInt8(0x9a)
    bytes.writeUInt32BE(count, 1)
    bytes.fill(part, 5, 'hex')
    assert.throws(
      () => decodeCbor(bytes, 'message'),
      /^MeshError: message has more than 1048576 parts/,
    )
  }
})

test('cbor: a map with too many keys is rejected before it is allocated or validated', () => {
  const keys = Array.from({ length: 65_537 }, (_, at) => [`key${at}`, 'x'])
  const { schema, looked } = wrong()
  const value = Object.fromEntries(keys)
  assert.throws(() => parseWith(z.record(z.string(), schema), value, 'map'), /at most 65536 keys/)
  assert.equal(looked(), 0)
  assert.throws(() => decodeCbor(encodeCbor(value), 'map'), /a map of 65537 keys/)
})

test('cbor: the largest legitimate messages are within the limits', () => {
  const entry = { kind: 'file', digest: new Uint8Array(32), size: 1, executable: false }
  const entries = Array.from({ length: 100_000 }, (_, at) => [String(at), entry])
  assert.deepEqual(decodeCbor(encodeCbor({ v: 1, entries }), 'tree'), { v: 1, entries })
})

test('cbor: error messages do not quote huge input in full', () => {
  const name = 'n'.repeat(100_000)
  const schema = z.object({ env: z.record(z.string().max(10), z.string()) })
  const twice = Buffer.from(`a2${`79c350${'6e'.repeat(50_000)}00`.repeat(2)}`, 'hex')
  for (const refuse of [
    () => parseWith(schema, { env: { [name]: 'x' } }, 'action'),
    () => decodeCbor(twice, 'action'),
  ])
    assert.throws(refuse, (error) => {
      assert(error instanceof MeshError)
      assert(error.message.length > 20 && error.message.length < 1_200, error.message)
      return true
    })
})
