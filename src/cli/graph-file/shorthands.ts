/**
 * Normalizes unambiguous shorthands in a derivation file before validation: a single value instead of a list, a number
 * in `env`, and a number written as a string.
 */

import type { ParsedFile, KeyPath } from './parsed-file.ts'

/** Normalizes a value. `at` is the value's location in the file. */
type Reading = (
  value: unknown,
  at: { readonly file: ParsedFile; readonly path: KeyPath },
) => unknown

const WHOLE = /^\d{1,9}$/

const list: Reading = (value) => (typeof value === 'string' ? [value] : value)
/** Wraps a single word in a list. Text with spaces is ambiguous, and is left for the schema to reject. */
const oneWord: Reading = (value) =>
  typeof value === 'string' && !/\s/.test(value) ? [value] : value
const numberAsText = (value: unknown): unknown =>
  typeof value === 'number' ? String(value) : value
/** Converts a scalar to a string, preserving a number's source text so that version 3.10 does not become 3.1. */
const scalarAsText: Reading = (value, { file, path }) => {
  if (typeof value !== 'number') return typeof value === 'boolean' ? String(value) : value
  const { line = 0, column = 0 } = file.positions.find('value', path) ?? {}
  const [written = ''] = /^[-+\w.]+/.exec(file.lines[line - 1]?.slice(column - 1) ?? '') ?? []
  return written !== '' && Number(written) === value ? written : String(value)
}
const wholeNumber = (value: unknown): unknown =>
  typeof value === 'string' && WHOLE.test(value) ? Number(value) : value

/** Applies `reading` to every value of a table with user-defined keys. */
const named = (reading: Reading): Reading => mapped(() => reading)
const table = (readings: Readonly<Record<string, Reading>>): Reading => {
  const byKey = new Map(Object.entries(readings))
  return mapped((key) => byKey.get(key))
}
const tables =
  (reading: Reading): Reading =>
  (value, { file, path }) =>
    Array.isArray(value)
      ? value.map((one, at) => reading(one, { file, path: [...path, at] }))
      : value

/** Normalizes a table's values by key. Copies the table only if a value changes. */
function mapped(readingOf: (key: string) => Reading | undefined): Reading {
  return (value, { file, path }) => {
    if (typeof value !== 'object' || value === null) return value
    if (Array.isArray(value) || value instanceof Date) return value
    let copy: Record<string, unknown> | undefined
    for (const key of Object.keys(value)) {
      const reading = readingOf(key)
      if (reading === undefined) continue
      const one: unknown = Reflect.get(value, key)
      const read = reading(one, { file, path: [...path, key] })
      if (read !== one) (copy ??= { ...value })[key] = read
    }
    const prototype: unknown = Object.getPrototypeOf(value)
    // Copy class instances from generators into plain objects, since the schema would reject them.
    return copy ?? (prototype === null || prototype === Object.prototype ? value : { ...value })
  }
}

const env = named(scalarAsText)
const common = {
  env,
  needs: table({
    features: list,
    tools: list,
    host: list,
    cpus: (value, at) => table({ min: wholeNumber, max: wholeNumber })(wholeNumber(value), at),
    memory: numberAsText,
    disk: numberAsText,
  }),
  run: table({
    credentials: list,
    fatal: list,
    retries: wholeNumber,
    verify: wholeNumber,
    'max-log': numberAsText,
    'max-output': numberAsText,
  }),
}

const whole: Reading = table({
  mesh: wholeNumber,
  defaults: table(common),
  sources: named(table({ urls: list })),
  derivation: named(
    table({ ...common, outputs: list, args: oneWord, when: tables(table({ env })) }),
  ),
})

export const expandShorthands = (file: ParsedFile): unknown => whole(file.value, { file, path: [] })
