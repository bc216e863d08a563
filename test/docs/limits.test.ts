/** The limits in docs/limits.md are those of the code. */
import assert from 'node:assert/strict'
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { runInNewContext } from 'node:vm'
import { messageOf } from '../../src/base/errors.ts'

const root = join(import.meta.dirname, '../..')
const UNITS_MS: Readonly<Record<string, number>> = {
  ms: 1,
  s: 1_000,
  min: 60_000,
  h: 3_600_000,
  d: 86_400_000,
}
const UNITS_BYTES: Readonly<Record<string, number>> = {
  bytes: 1,
  KiB: 2 ** 10,
  MiB: 2 ** 20,
  GiB: 2 ** 30,
}

/** The definitions of each constant in src, by name. */
const constants = new Map<string, { path: string; expression: string }[]>()
for (const entry of readdirSync(join(root, 'src'), { recursive: true, withFileTypes: true })) {
  if (!entry.isFile() || !/\.(?:tsx?|[ch])$/.test(entry.name)) continue
  const path = join(entry.parentPath, entry.name)
  const text = readFileSync(path, 'utf8')
  for (const [, name = '', expression = ''] of text.matchAll(
    /^(?:(?:export )?const|#define) ([A-Z][A-Z0-9_]*)(?:(?:: [^=\n]+)? =\s+| (?=\d+$))(.+)$/gm,
  ))
    constants.set(name, [...(constants.get(name) ?? []), { path, expression }])
}

/** Evaluates a constant. `file` disambiguates a name that several files define. */
function valueOf(name: string, file?: string): number {
  const all = constants.get(name) ?? []
  const found = all.filter(({ path }) => file === undefined || path.endsWith(`/${file}`))
  const [constant] = found
  assert(constant !== undefined, `no constant ${name}${file === undefined ? '' : ` in ${file}`}`)
  const values = new Set(found.map(({ expression }) => expression))
  assert(values.size === 1, `${name} is in several files: name one, as in \`file.ts:${name}\``)
  const inFile = constant.path.split('/').at(-1)
  const expression = constant.expression
    .replace(/ as const$/, '')
    .replaceAll(/(?<=\d)_(?=\d)/g, '')
    .replaceAll(/[A-Z][A-Z0-9_]+/g, (other) => {
      const isHere = constants.get(other)?.some(({ path }) => path === constant.path)
      return String(valueOf(other, isHere === true ? inFile : undefined))
    })
  assert.match(expression, /^[\d\s.*/+()e-]+$/, `${name} is no plain number`)
  return Number(runInNewContext(expression))
}

/** Returns the accepted spellings of a value in the docs. */
function formsOf(name: string, value: number): string[] {
  const forms = [value.toLocaleString('en-US'), `${value * 100} %`]
  const units = /(?:^|_)MS(?:_|$)/.test(name) ? UNITS_MS : /BYTES/.test(name) ? UNITS_BYTES : {}
  for (const [unit, size] of Object.entries(units))
    forms.push(`${(value / size).toLocaleString('en-US')} ${unit}`)
  return forms
}

test('docs: each limit in limits.md matches its constant', () => {
  const rows = readFileSync(join(root, 'docs/limits.md'), 'utf8')
    .split('\n')
    .filter((line) => /^\| (?!what |-)/.test(line))
    .map((line) => line.split('|').map((cell) => cell.trim()))
  const wrong: string[] = []
  let count = 0
  for (const [, what, limit = '', reached = '', names = ''] of rows)
    for (const [, file, name = ''] of names.matchAll(/`(?:([\w./-]+\.ts):)?([A-Z][A-Z0-9_]*)`/g)) {
      count += 1
      let value: number
      try {
        value = valueOf(name, file)
      } catch (error) {
        wrong.push(`${what}: ${messageOf(error)}`)
        continue
      }
      const text = `${limit} ${reached}`
      const isThere = formsOf(name, value).some((form) =>
        new RegExp(`(?<![\\d,.])${form.replaceAll('.', '\\.')}(?![\\d,.]*\\d)`).test(text),
      )
      if (!isThere) wrong.push(`${what}: ${limit}, but ${name} is ${value}`)
    }
  assert.deepEqual(wrong, [])
  assert(count > 100, `${count} constants`)
})
