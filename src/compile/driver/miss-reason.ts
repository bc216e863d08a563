/** Explains a cache miss by comparing a compile with the last miss for the same object. */
import { relative } from 'node:path'
import type { Redactor } from '../../base/credentials.ts'
import { formatTruncatedList } from '../../base/units.ts'
import { sha256 } from '../../wire/core/digest.ts'
import { TIMES_PATH_IN_IMAGE } from '../job/derivation.ts'
import type { ObjectRecord } from '../job/object-record.ts'

/** Separates the fields of a stored compile description. No path, argument or variable has two consecutive NULs. */
const SEPARATOR = '\0\0\n'
const NAMED_MAX = 3

/** Only a reason that code acts on has an id. */
export interface MissReason {
  readonly text: string
  readonly id?: 'firstCompile'
}

const FIRST_COMPILE: MissReason = { id: 'firstCompile', text: 'first compile of this object here' }

export interface CompileDescription {
  readonly words: readonly string[]
  readonly env: Readonly<Record<string, string>>
  /** Set if a value in `env` may be a secret. Other members see the reasons for misses. */
  readonly hidesValues?: true
  /** Any text that changes with the compiler. */
  readonly compiler: string
  /** The text of the input layers, with the paths of this machine. */
  readonly files: string
  readonly cwd: string
  /** Files below this directory are named relative to `cwd`. */
  readonly project: string
}

/** Returns why the compile missed the cache, and records the compile for comparison with the next miss. */
export function missReason(
  record: Pick<ObjectRecord, 'lastMiss'>,
  compile: CompileDescription,
  redactor: Redactor,
): MissReason {
  // The digest after a NUL tells two redacted words apart, and is never shown.
  const words = compile.words.map((word, at) => {
    const shown = redactor.word(word, compile.words[at - 1])
    return shown === word ? word : `${shown}\0${sha256(word)}`
  })
  const now = [
    JSON.stringify(words),
    JSON.stringify(Object.entries(compile.env).map((pair) => pair.join('='))),
    sha256(compile.compiler),
    compile.files,
  ]
  const before =
    record.lastMiss.length === 0 ? undefined : record.lastMiss.toString().split(SEPARATOR)
  record.lastMiss = Buffer.from(now.join(SEPARATOR))
  return before === undefined ? FIRST_COMPILE : { text: differenceOf(before, now, compile) }
}

function differenceOf(
  before: readonly string[],
  now: readonly string[],
  { cwd, project, hidesValues }: CompileDescription,
): string {
  const changeOfList = (at: number): string => {
    const [old, current] = [before, now].map((one) => new Set<string>(JSON.parse(one[at] ?? '[]')))
    if (old === undefined || current === undefined) return ''
    if (at === 1 && hidesValues) {
      const names = old
        .symmetricDifference(current)
        .values()
        .map((pair) => pair.replace(/=.*/s, ''))
      return formatTruncatedList([...new Set(names)], NAMED_MAX)
    }
    const named = (words: ReadonlySet<string>, verb: string): string[] =>
      words.size === 0
        ? []
        : [
            `${formatTruncatedList(
              Array.from(words, (word) => word.split('\0')[0] ?? ''),
              NAMED_MAX,
            )} ${verb}`,
          ]
    const changes = [
      ...named(current.difference(old), 'added'),
      ...named(old.difference(current), 'removed'),
    ]
    return changes.join(', ') || 'another order'
  }
  if (before[0] !== now[0]) return `options changed: ${changeOfList(0)}`
  if (before[2] !== now[2]) return 'the compiler changed'
  if (before[1] !== now[1]) return `variables changed: ${changeOfList(1)}`
  const [old, current] = [filesOf(before[3]), filesOf(now[3])]
  const shown = (path: string): string =>
    `${path}/`.startsWith(`${project}/`) ? relative(cwd, path) || '.' : path
  const paths = [...current.keys()].filter((path) => path !== TIMES_PATH_IN_IMAGE)
  const changed = paths.filter((path) => old.has(path) && old.get(path) !== current.get(path))
  const added = paths.filter((path) => !old.has(path))
  const gone = [...old.keys()].filter((path) => !current.has(path))
  for (const [some, verb] of [
    [changed, 'changed'],
    [added, 'appeared'],
    [gone, 'disappeared'],
  ] as const)
    if (some.length > 0) return `${formatTruncatedList(some.map(shown), NAMED_MAX)} ${verb}`
  if (old.get(TIMES_PATH_IN_IMAGE) !== current.get(TIMES_PATH_IN_IMAGE))
    return 'modification times of precompiled headers changed'
  return 'no result was cached for the same inputs'
}

const filesOf = (text = ''): Map<string, string> =>
  new Map([...text.matchAll(/^(.*)\0(.*)$/gm)].map(([, path = '', state = '']) => [path, state]))
