/** Decoding of user-edited text files. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { findLookalike, quoteIfInvisible } from '../../src/base/odd-characters.ts'
import { decodeTextOrThrow } from '../../src/base/text.ts'

const CLEAN = 'name = "bö\u{1f600}"\na\rb\n'

test('text: a byte-order mark and Windows line ends change nothing', () => {
  const windows = CLEAN.replaceAll('\n', '\r\n')
  for (const text of [CLEAN, windows, `\ufeff${windows}`])
    assert.equal(decodeTextOrThrow(Buffer.from(text), 'a.toml'), CLEAN)
})

test('text: other encodings are refused with the file and the remedy', () => {
  for (const bytes of [
    Buffer.from('böse', 'latin1'),
    Buffer.from('\ufeffname', 'utf16le'),
    Buffer.from('name', 'utf16le'),
  ])
    assert.throws(() => decodeTextOrThrow(bytes, 'a.toml'), {
      code: 'MESH0201',
      where: 'a.toml',
      message: 'the file is not UTF-8 text; save it as UTF-8',
    })
})

test('odd-characters: typographic characters outside strings and comments are reported', () => {
  const lines: readonly (readonly [string, number | undefined, RegExp])[] = [
    ['mesh =\u00a01', 7, /no-break space \(U\+00A0\)/],
    ['a = “x”', 5, /typographic quote \(“\)/],
    ["a = 'it’s' # “x”", undefined, /^$/],
    ['a = "\\"“" –', 11, /typographic dash/],
  ]
  for (const [line, column, what] of lines) {
    const found = findLookalike(line)
    assert.equal(found?.column, column, line)
    assert.match(found?.what ?? '', what)
  }
})

test('odd-characters: invisible characters in a name are escaped', () => {
  const names = { out: 'out', 'a b': 'a b', 'out\r': '"out\\r"', 'a\u00a0': '"a\\u00a0"', '': '""' }
  for (const [name, shown] of Object.entries(names)) assert.equal(quoteIfInvisible(name), shown)
})
