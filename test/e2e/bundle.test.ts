/** What the bundle does in another way than the sources must give the same. */
import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { join } from 'node:path'
import { test } from 'node:test'
import { promisify } from 'node:util'
import { z } from 'zod'
import { lateSchema } from '../../scripts/late-schema.ts'
import { withLateSchemas } from '../../scripts/late-schemas.ts'
import { decodeObject, encodeObject } from '../../src/wire/codec/cbor.ts'
import { PROGRAMS } from '../support/programs.ts'

const SOURCES = join(import.meta.dirname, '../../bin')

const makePoint = () => z.object({ type: z.literal('point'), x: z.int().max(9) })
// oxlint-disable-next-line typescript/no-unsafe-type-assertion
const late = <T extends object>(make: () => T) => lateSchema(make) as T

test('bundle: a late schema is made once, by its first use', () => {
  let made = 0
  const Point = late(() => {
    made += 1
    return makePoint()
  })
  assert.equal(made, 0)
  assert.ok(Point instanceof z.ZodObject)
  assert.deepEqual(Point.parse({ type: 'point', x: 1, y: 2 }), { type: 'point', x: 1 })
  assert.equal(made, 1)
})

test('bundle: schemas that are built on a late one parse, refuse and encode as those on a plain one', () => {
  const uses = [
    (Point: ReturnType<typeof makePoint>): z.ZodType => Point,
    (Point) => Point.extend({ y: z.int().default(3) }),
    (Point) => Point.pick({ x: true }),
    (Point) => z.discriminatedUnion('type', [Point, z.object({ type: z.literal('none') })]),
  ] satisfies ((Point: ReturnType<typeof makePoint>) => z.ZodType)[]
  for (const use of uses) {
    const [plain, lately] = [use(makePoint()), use(late(makePoint))]
    const value = plain.parse({ type: 'point', x: 4 })
    const bytes = encodeObject(plain, value)
    assert.deepEqual(encodeObject(lately, value), bytes)
    assert.deepEqual(decodeObject(lately, bytes, 'a point'), value)
    const [wrong, same] = [plain, lately].map((one) => one.safeParse({ type: 'point', x: 10 }))
    assert.deepEqual(wrong?.error?.issues[0]?.path, ['x'])
    assert.deepEqual(same?.error?.issues, wrong.error.issues)
  }
})

test('bundle: whole definitions of compound schemas are made late, and nothing else', () => {
  const kept = ['const Name = z.string()', 'const all = list.map(f)', 'type A = 1']
  const changed = ['z.object({\n  a: Name, // why\n})', 'z\n  .array(A)\n  .max(2)', 'A.pick({})']
  const source = (wrap: (made: string) => string) =>
    changed.map((made, at) => `export const S${at} = ${wrap(made)}\n${kept[at]}\n`).join('')
  assert.equal(
    withLateSchemas(
      source((made) => made),
      'wire/sample.js',
    ).replace(/^import .*\n/m, ''),
    source((made) => `/* @__PURE__ */ lateSchema(() => ${made}\n)`),
  )
})

for (const [program, ...args] of [
  ['mesh', 'graph', '--schema'],
  ['mesh-node', 'config', 'schema'],
] as const)
  test(`bundle: ${program} ${args.join(' ')} prints what the sources print`, async () => {
    const [bundled, plain] = await Promise.all(
      [PROGRAMS, SOURCES].map((bin) => promisify(execFile)(join(bin, program), args)),
    )
    assert.match(String(plain?.stdout), /"properties"/)
    assert.equal(bundled?.stdout, plain?.stdout)
  })
