/** Merges the flags that a command names into those of the installed unit. Pure. */
import { MeshError } from '../../../base/errors.ts'
import { closestWords } from '../../../base/spelling-suggestions.ts'
import type { SubcommandLine } from '../../config/command-line.ts'
import { SETTINGS } from '../../config/settings.ts'
import { GROUP_LINE, JOINED_LINE } from './service-unit.ts'
import { isWordList, unitWordsOf, type UnitWord } from './unit-words.ts'

export interface InstalledUnit {
  /** The arguments after `run`, by the name of their flag. A variable with further flags is its own name. */
  readonly flags: ReadonlyMap<string, readonly UnitWord[]>
  /** The lines with variables that an operator has added. */
  readonly lines: readonly string[]
  readonly isJoined: boolean
}

/** systemd skips comments even within a continued line; see systemd.syntax(7). */
const linesOf = (text: string): string[] =>
  text
    .split(/\r?\n/)
    .filter((line) => !/^\s*[#;]/.test(line))
    .join('\n')
    .replaceAll(/\\\n/g, ' ')
    .split('\n')
    .map((line) => line.trim().replace(/^(\w+)\s*=\s*/, '$1='))

/** Returns the values of a key after the last empty one, which resets the list. */
export function unitValuesOf(text: string, key: string): string[] {
  const values = linesOf(text).flatMap((line) =>
    line.startsWith(`${key}=`) ? line.slice(key.length + 1) : [],
  )
  return values.slice(values.lastIndexOf('') + 1)
}

/** Returns the node's arguments, without `run` and without a wrapper such as `nice`. */
export function argumentsOf(text: string): UnitWord[] {
  const words = unitWordsOf(unitValuesOf(text, 'ExecStart').at(-1) ?? '')
  const program = words.findIndex((word) => /^(?:[^\s=]*\/)?mesh-node$/.test(word.text))
  const rest = words.slice(Math.max(program, 0) + 1)
  return rest[0]?.text === 'run' ? rest.slice(1) : rest
}

export function parseUnit(text: string): InstalledUnit {
  const all = linesOf(text)
  const flags = new Map<string, UnitWord[]>()
  let name: string | undefined
  let isValue = false
  for (const word of argumentsOf(text)) {
    name = isWordList(word) && !isValue ? word.raw : (/^--([^=]+)/.exec(word.text)?.[1] ?? name)
    if (name !== undefined) flags.set(name, [...(flags.get(name) ?? []), word])
    isValue =
      word.text === `--${name}` && !SETTINGS.some(({ flag, isSwitch }) => flag === name && isSwitch)
  }
  return {
    flags,
    lines: all.filter(
      (line) => /^Environment(?:File)?=/.test(line) && line !== JOINED_LINE && line !== GROUP_LINE,
    ),
    isJoined: all.includes(JOINED_LINE),
  }
}

export const UNSET = { name: 'unset', value: 'the name of a flag', isList: true } as const

/** Reads the value of `--unset`, a list of flags with or without dashes. Throws MESH0002. */
export function parseUnset({ own }: SubcommandLine): ReadonlySet<string> {
  const text = own.get(UNSET.name)
  const known = ['config', ...SETTINGS.map(({ flag }) => flag)]
  const names = (text?.split(',') ?? []).map((name) => name.trim().replace(/^--/, ''))
  const wrong = names.find((name) => !known.includes(name))
  if (wrong === undefined) return new Set(names)
  throw new MeshError('MESH0002', `--unset: the node has no flag --${wrong}`, {
    hints: [`nearest: --unset ${closestWords(wrong, known, 1).join()}`],
  })
}

export interface MergedFlags {
  readonly kept: readonly UnitWord[]
  /** One line for each flag that is added, changed or removed, and one for those that stay. */
  readonly report: readonly string[]
}

/** `named` has the words of each flag that the command gives. A list replaces the installed one as a whole. */
export function mergeFlags(
  { flags }: InstalledUnit,
  named: ReadonlyMap<string, readonly string[]>,
  unset: ReadonlySet<string>,
): MergedFlags {
  const textOf = (words: readonly UnitWord[]): string => words.map(({ text }) => text).join(' ')
  const kept = [...flags].flatMap(([name, words]) =>
    named.has(name) || unset.has(name) ? [] : words,
  )
  const report = [...new Set([...named.keys(), ...unset])].flatMap((name) => {
    const [before, after] = [textOf(flags.get(name) ?? []), named.get(name)?.join(' ') ?? '']
    if (before === after) return []
    if (after === '') return `removes ${before}`
    return before === '' ? `adds ${after}` : `changes ${before} to ${after}`
  })
  return { kept, report: [...report, ...(kept.length > 0 ? [`keeps ${textOf(kept)}`] : [])] }
}
