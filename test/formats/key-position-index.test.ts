/** Tests that the source position scanner agrees with a full TOML parser, and stops at its limits. */
import assert from 'node:assert/strict'
import { globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { stringify } from 'smol-toml'
import { parseTOML, type AST } from 'toml-eslint-parser'
import { KeyPositionIndex, type Path } from '../../src/formats/key-position-index.ts'

const AWKWARD = String.raw`# [derivation.no] = "comment"
title = "a # b \" [c] \\" # after
'li.teral' . "q\u0041\"" = 'C:\'
empty = ""
long = """
[not.a.table]
x = \""" ""
"""""
raw = '''
y = '' \'''''
when = 1979-05-27 07:32:00Z # date
list = [ # open
  1, [2, "]"], { a.b = 1, a.c = [true, {}] },
  -inf, # last
]
[ spaced . "table" ]
k={x="}",y={z=1}}
[[d.when]]
host = "a"
[d.when.env]
A = 1
[[d.when]]
host = "b"
[[d.when.more]]
[d]
late = 0x1F`

function assertSamePositions(text: string): number {
  const keyPositions = new KeyPositionIndex(text, { format: 'toml' })
  const seen = new Set<string>()
  const expect = (side: 'key' | 'value', path: Path, { loc }: AST.TOMLNode): void => {
    const id = JSON.stringify([side, path])
    if (seen.has(id)) return
    seen.add(id)
    const position = { line: loc.start.line, column: loc.start.column + 1 }
    assert.deepEqual(keyPositions.find(side, path), position, id)
  }
  const value = (path: Path, node: AST.TOMLContentNode): void => {
    expect('value', path, node)
    if (node.type === 'TOMLArray') node.elements.forEach((one, at) => value([...path, at], one))
    if (node.type === 'TOMLInlineTable') for (const one of node.body) pair(path, one)
  }
  const pair = (parent: Path, node: AST.TOMLKeyValue): void => {
    const path = [...parent]
    for (const key of node.key.keys) {
      path.push(key.type === 'TOMLBare' ? key.name : key.value)
      expect('key', path, key)
    }
    value(path, node.value)
  }
  for (const node of parseTOML(text).body[0].body) {
    if (node.type === 'TOMLKeyValue') {
      pair([], node)
      continue
    }
    let at = -1
    for (const [depth, part] of node.resolvedKey.entries()) {
      const key = node.key.keys[typeof part === 'number' ? at : ++at]
      if (key !== undefined) expect('key', node.resolvedKey.slice(0, depth + 1), key)
    }
    for (const one of node.body) pair(node.resolvedKey, one)
  }
  return seen.size
}

test('key-position-index: positions in tricky TOML and in the examples match a full parser', () => {
  assert(assertSamePositions(AWKWARD) > 50)
  assertSamePositions(AWKWARD.replaceAll('\n', '\r\n'))
  const cwd = join(import.meta.dirname, '../../examples')
  const files = globSync('**/*.toml', { cwd })
  assert(files.length > 0)
  for (const file of files) assertSamePositions(readFileSync(join(cwd, file), 'utf8'))
})

const word = fc.string({ unit: fc.constantFrom(...'ab."\'\\#[]{}=,: \né'.split('')), maxLength: 5 })
const { table } = fc.letrec<{ table: Record<string, unknown>; value: unknown }>((tie) => ({
  table: fc.dictionary(word, tie('value'), { maxKeys: 3 }),
  value: fc.oneof(
    { maxDepth: 4 },
    word,
    fc.integer(),
    fc.array(tie('value'), { maxLength: 3 }),
    tie('table'),
  ),
}))

test('key-position-index: positions in arbitrary TOML match a full parser', async () => {
  await fc.assert(fc.property(table, (value) => void assertSamePositions(stringify(value))))
})

test('key-position-index: every value in arbitrary JSON is found at its position', async () => {
  await fc.assert(
    fc.property(table, (whole) => {
      const text = JSON.stringify(whole)
      const keyPositions = new KeyPositionIndex(text, { format: 'json' })
      const visit = (value: unknown, path: Path): void => {
        const { column = 1 } = keyPositions.findValue(path) ?? {}
        assert(text.startsWith(JSON.stringify(value), column - 1), JSON.stringify(path))
        if (typeof value !== 'object' || value === null) return
        for (const [key, below] of Object.entries(value)) visit(below, [...path, key])
      }
      visit(whole, [])
    }),
  )
})

test('key-position-index: scanning terminates on arbitrary text', async () => {
  await fc.assert(
    fc.property(fc.array(word), fc.constantFrom('toml', 'json'), (words, format) => {
      const keyPositions = new KeyPositionIndex(words.join(''), { format })
      assert.equal(keyPositions.excess, undefined)
      keyPositions.find('value', ['a', 0, 'b'])
    }),
  )
})

test('key-position-index: each key is counted once in any notation, and text inside strings is not counted', () => {
  const text = `d.a.x = 1
note = """
[d.no]
"""
s = { b = { x = 1 }, c.x = 1, c.y = 1 }
[d.e]
[d."e".env]
[[d.f.when]]
[[d.f.when]]
[other.g]
`
  const excess = (max: number): unknown =>
    new KeyPositionIndex(text, { format: 'toml', limit: { tables: ['d', 's'], max } }).excess
  assert.equal(excess(5), undefined)
  assert.deepEqual(excess(4), { of: 'keys', position: { line: 8, column: 5 } })
})
