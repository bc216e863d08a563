/** Tests wrapping help text for narrow terminals. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { wordWrapLines } from '../../src/base/word-wrap.ts'
import { COMMANDS } from '../../src/cli/dispatch/command-table.ts'
import { helpOf } from '../../src/client/invocation/command.ts'
import { nodeHelp } from '../../src/node/program/commands/node-help.ts'
import { joinHelp } from '../../src/node/program/join/join-args.ts'

test('word-wrap: a column wraps at its own indent, or moves to the next line if space is short', () => {
  const lines = [
    '  -o, --out PATH  where to write it; nothing may be there yet',
    'mesh run -o a.o -- gcc -c a.c  a.c and its headers go in',
    '  and a text by itself, which has no columns',
    'short',
  ]
  assert.deepEqual(wordWrapLines(lines, 45), [
    '  -o, --out PATH  where to write it; nothing',
    '                  may be there yet',
    'mesh run -o a.o -- gcc -c a.c',
    '      a.c and its headers go in',
    '  and a text by itself, which has no columns',
    'short',
  ])
  assert.deepEqual(wordWrapLines(lines, undefined), lines)
})

test('word-wrap: all help texts fit 80 columns without losing words', () => {
  const texts = [...COMMANDS.map(helpOf), nodeHelp().split('\n'), joinHelp().split('\n')]
  const wordsOf = (lines: readonly string[]): string[] => lines.join(' ').split(/ +/)
  for (const text of texts) {
    const folded = wordWrapLines(text, 80)
    for (const line of folded.filter((one) => !one.includes('nix-build')))
      assert.ok(line.length <= 80, line)
    assert.deepEqual(wordsOf(folded), wordsOf(text))
  }
})
