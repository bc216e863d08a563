/** Validates a parsed derivation file, and converts schema issues to errors with file, line and column. */
import type { z } from 'zod'
import type { MeshError } from '../../base/errors.ts'
import { quoteWithEscapes } from '../../base/odd-characters.ts'
import { truncateText } from '../../base/truncate-text.ts'
import { describeSchemaIssue } from '../../wire/jobs/describe-schema-issue.ts'
import { GraphDescription } from './description.ts'
import { errorAt, type ParsedFile, type KeyPath } from './parsed-file.ts'
import { expandShorthands } from './shorthands.ts'
import { checkGraphSizeLimits } from './size-limits.ts'

const VALUE_LENGTH_MAX = 60

/** Validates a parsed derivation file against the schema. Throws MESH0202, MESH0203, MESH0210 or MESH0211. */
export function parseDescription(parsedFile: ParsedFile): GraphDescription {
  checkGraphSizeLimits(parsedFile)
  refusePrototypeKeys(parsedFile)
  const parsed = GraphDescription.safeParse(expandShorthands(parsedFile))
  if (parsed.success) return parsed.data
  const problems = parsed.error.issues.map((issue) => problemOf(parsedFile, issue))
  // Report unknown keys first, since a typo also causes a missing key. Otherwise use file order.
  const [first] = problems.toSorted(
    (a, b) => Number(isOther(a)) - Number(isOther(b)) || a.line - b.line,
  )
  throw first?.error ?? parsed.error
}

const isOther = ({ error }: { readonly error: MeshError }): boolean => error.code !== 'MESH0202'

function problemOf(
  parsedFile: ParsedFile,
  issue: z.core.$ZodIssue,
): { error: MeshError; line: number } {
  const path = issue.path.filter((segment) => typeof segment !== 'symbol')
  if (issue.code === 'unrecognized_keys') {
    const key = issue.keys[0] ?? ''
    const position = parsedFile.positions.find('key', [...path, key])
    const table = path.length === 0 ? 'at the top' : `in [${dotted(path)}]`
    const error = errorAt(
      parsedFile,
      position,
      'MESH0202',
      `unknown key ${JSON.stringify(key)} ${table}`,
      [issue.message],
    )
    return { error, line: position?.line ?? 0 }
  }
  if (issue.code === 'invalid_key') {
    const position = parsedFile.positions.find('key', path)
    const message = `bad name ${JSON.stringify(path.at(-1))} in [${dotted(path.slice(0, -1))}]: ${issue.issues[0]?.message ?? ''}`
    return { error: errorAt(parsedFile, position, 'MESH0203', message), line: position?.line ?? 0 }
  }
  const value = valueAt(parsedFile.value, path)
  const isMissing = value === undefined && path.length > 0
  const position = isMissing
    ? parsedFile.positions.find('key', path.slice(0, -1))
    : parsedFile.positions.find('value', path)
  const message = isMissing
    ? `${path.length === 1 ? 'the file' : `[${dotted(path.slice(0, -1))}]`} has no ${JSON.stringify(path.at(-1))}${issue.code === 'invalid_value' ? `: ${describeSchemaIssue(issue)}` : ''}`
    : `${path.length === 0 ? 'the file' : dotted(path)}${shown(value)}: ${describeSchemaIssue(issue)}`
  const hints =
    isMissing && path.length === 1 && path[0] === 'mesh'
      ? ['it is the version of the format: mesh = 1 in TOML, "mesh": 1 in JSON']
      : []
  const error = errorAt(parsedFile, position, 'MESH0203', message, hints)
  return { error, line: position?.line ?? 0 }
}

function shown(value: unknown): string {
  const json =
    typeof value === 'string'
      ? quoteWithEscapes(value)
      : typeof value === 'object'
        ? undefined
        : JSON.stringify(value)
  if (json === undefined) return ''
  return ` = ${truncateText(json, VALUE_LENGTH_MAX)}`
}

const dotted = (path: KeyPath): string =>
  path
    .map((segment) => (/^[\w-]+$/.test(String(segment)) ? segment : JSON.stringify(segment)))
    .join('.')

function valueAt(value: unknown, path: KeyPath): unknown {
  let at = value
  for (const segment of path) {
    if (typeof at !== 'object' || at === null || !Object.hasOwn(at, segment)) return undefined
    at = Reflect.get(at, segment)
  }
  return at
}

/** Rejects `__proto__` keys, which the schemas would silently drop. */
function refusePrototypeKeys(parsedFile: ParsedFile): void {
  const path = prototypeKeyIn(parsedFile.value)
  if (path === undefined) return
  const position = parsedFile.positions.find('key', path)
  throw errorAt(parsedFile, position, 'MESH0203', 'the name "__proto__" is reserved')
}

function prototypeKeyIn(value: unknown): KeyPath | undefined {
  if (typeof value !== 'object' || value === null) return undefined
  for (const key of Array.isArray(value) ? value.keys() : Object.keys(value)) {
    const below = key === '__proto__' ? [] : prototypeKeyIn(Reflect.get(value, key))
    if (below !== undefined) return [key, ...below]
  }
  return undefined
}
