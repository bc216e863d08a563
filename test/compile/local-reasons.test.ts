/**
 * docs/compile-reference.md lists every reason for a local compile, and no other. A reason is a sentence in src/compile that is
 * an argument of `new LocalOnly`, begins with "it" or "its", or stands in a file named verify.ts. To add one, add it to a
 * table below the heading, with a word in angle brackets for each `${…}`.
 */
import assert from 'node:assert/strict'
import { globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'

const TOP = join(import.meta.dirname, '../..')
const HEADING = '## Reasons for a local compile'
const LITERAL = /(new LocalOnly\(\s*)?(?<![\w\\[])(['"`])((?:\\.|(?!\2).)*)\2/g

/** cc/project-files.ts serves `mesh run`, which has no local fallback. */
const sources = globSync(`${TOP}/src/compile/**/*.ts`).filter(
  (path) => !path.endsWith('/cc/project-files.ts'),
)
const literals = sources.flatMap((path) => {
  const code = readFileSync(path, 'utf8')
    .replaceAll(/^\s*(?:\/\/|\/?\*).*/gm, '')
    .replaceAll(/\$\{[^{}\n]*\}/g, '<>')
  return [...code.matchAll(LITERAL)].map(([, thrown, , text = '']) => ({
    text,
    isReason:
      thrown !== undefined ||
      (/^its? /.test(text) && !path.endsWith('miss-reason.ts')) ||
      (path.endsWith('/verify.ts') && / [a-z]+ /.test(text)),
  }))
})

const [, rest = ''] = readFileSync(join(TOP, 'docs/compile-reference.md'), 'utf8').split(HEADING)
const [section = ''] = rest.split('\n## ')
const documented = (section.match(/^\|[^|]*/gm) ?? [])
  .flatMap((cell) => cell.match(/`[^`]+`/g) ?? [])
  .map((quoted) => quoted.slice(1, -1).replaceAll(/<\w+>/g, '<>'))

test('cc: the manual lists every reason for a local compile', () => {
  const reasons = literals.filter(({ isReason }) => isReason).map(({ text }) => text)
  assert(reasons.includes('it has the option <>'))
  assert.deepEqual([...new Set(reasons).difference(new Set(documented))], [])
})

test('cc: every reason in the manual is a message in the code', () => {
  const texts = new Set(literals.map(({ text }) => text))
  assert.deepEqual([...new Set(documented).difference(texts)], [])
})
