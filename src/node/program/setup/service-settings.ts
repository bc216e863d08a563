/** Merges the flags that a command names into those of the installed unit. Pure. */
import { MeshError } from '../../../base/errors.ts'
import { closestWords } from '../../../base/nearest.ts'
import type { SubcommandLine } from '../../config/command-line.ts'
import { SETTINGS } from '../../config/settings.ts'
import { GROUP_LINE, JOINED_LINE } from './service-unit.ts'
import { unitWordsOf, type UnitWord } from './unit-words.ts'

export interface InstalledUnit {
  /** The arguments after `run`, by the name of their flag. */
  readonly flags: ReadonlyMap<string, readonly UnitWord[]>
  /** The lines with variables that an operator has added. */
  readonly lines: readonly string[]
  readonly env: Readonly<Record<string, string>>
  readonly isJoined: boolean
}

export function parseUnit(text: string): InstalledUnit {
  const all = text
    .replaceAll(/\\\n/g, ' ')
    .split('\n')
    .map((line) => line.trim())
  const valuesOf = (key: string): string[] =>
    all.filter((line) => line.startsWith(`${key}=`)).map((line) => line.slice(key.length + 1))
  const words = unitWordsOf(valuesOf('ExecStart').at(-1) ?? '')
  const flags = new Map<string, UnitWord[]>()
  let name: string | undefined
  for (const word of words.slice(1)) {
    name = /^--([^=]+)/.exec(word.text)?.[1] ?? name
    if (name !== undefined) flags.set(name, [...(flags.get(name) ?? []), word])
  }
  const variables = valuesOf('Environment').flatMap(unitWordsOf)
  return {
    flags,
    lines: all.filter(
      (line) => /^Environment(?:File)?=/.test(line) && line !== JOINED_LINE && line !== GROUP_LINE,
    ),
    env: Object.fromEntries(variables.map((word) => word.text.split(/=(.*)/s, 2))),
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
