/** Decoding of user-edited text files. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { findLookalike, quoteIfInvisible } from '../../src/base/odd-characters.ts'
import { tryDecodeText, decodeTextOrThrow } from '../../src/base/text.ts'

const utf16 = (text: string, order: 'le' | 'be'): Buffer => {
  const bytes = Buffer.from(text, 'utf16le')
  return order === 'le' ? bytes : bytes.swap16()
}

test('text: byte-order marks, UTF-16 and Windows line ends change nothing', () => {
  const clean = 'name = "bö\u{1f600}"\nb\n'
  const windows = clean.replaceAll('\n', '\r\n')
  const same: Readonly<Record<string, Buffer>> = {
    clean: Buffer.from(clean),
    windows: Buffer.from(windows),
    mark: Buffer.from(`\ufeff${windows}`),
    'two marks': Buffer.from(`\ufeff\ufeff${clean}`),
    'UTF-16 of Windows': utf16(`\ufeff${windows}`, 'le'),
    'UTF-16, high byte first': utf16(`\ufeff${clean}`, 'be'),
  }
  for (const [what, bytes] of Object.entries(same))
    assert.deepEqual(tryDecodeText(bytes), { text: clean }, what)
  assert.deepEqual(tryDecodeText(Buffer.of()), { text: '' })
  assert.deepEqual(tryDecodeText(Buffer.from('a\rb\n')), { text: 'a\rb\n' })
})

test('text: invalid Unicode is rejected with its line and byte', () => {
  const wrong: readonly (readonly [Buffer, string])[] = [
    [Buffer.from('a\nb\n\nb\xf6se\n', 'latin1'), 'line 4 is not UTF-8: byte 0xf6'],
    [Buffer.from([0xef, 0xbf, 0xbd, 0x0a, 0x80]), 'line 2 is not UTF-8: byte 0x80'],
    [Buffer.from([0x61, 0xe2, 0x82]), 'line 1 is not UTF-8: byte 0xe2'],
    [Buffer.from([0xff, 0xfe, 0x61]), 'it begins as UTF-16 does, and is no valid UTF-16'],
    [utf16('name', 'le'), 'it has a zero byte in each character, as UTF-16 and UTF-32 have'],
    [utf16('name', 'be'), 'it has a zero byte in each character, as UTF-16 and UTF-32 have'],
  ]
  for (const [bytes, problem] of wrong) assert.deepEqual(tryDecodeText(bytes), { problem })
  assert.throws(() => decodeTextOrThrow(Buffer.from('\xf6', 'latin1'), 'a.toml'), {
    code: 'MESH0201',
    where: 'a.toml',
    message: 'line 1 is not UTF-8: byte 0xf6; save the file as UTF-8',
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
