/** Reads what systemd starts: the unit, with its drop-ins and its files of variables. */
import { readdir, readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { unitPathOf } from '../../../io/process/unit-path.ts'
import type { ConfigIo } from '../../config/config-io.ts'
import { argumentsOf, parseUnit, unitValuesOf, type InstalledUnit } from './service-settings.ts'
import { expandWords, unitWordsOf, type UnitWord } from './unit-words.ts'

export interface InstalledService {
  readonly hasUnit: boolean
  readonly unit: InstalledUnit
  /** The drop-in whose command replaces that of the unit. */
  readonly override: string | undefined
  /** The arguments with which the node starts now. */
  readonly words: readonly UnitWord[]
  readonly env: Readonly<Record<string, string>>
}

const textOf = (path: string): Promise<string | undefined> =>
  readFile(path, 'utf8').catch(() => undefined)

export async function readInstalledService(io: ConfigIo): Promise<InstalledService> {
  const path = unitPathOf(io)
  const own = await textOf(path)
  const texts = [own ?? '']
  let override: string | undefined
  for (const name of (await readdir(`${path}.d`).catch((): string[] => [])).toSorted()) {
    const file = join(`${path}.d`, name)
    const text = name.endsWith('.conf') ? ((await textOf(file)) ?? '') : ''
    if (unitValuesOf(text, 'ExecStart').length > 0) override = file
    texts.push(text)
  }
  const all = texts.join('\n\n')
  const variables = expandWords(unitValuesOf(all, 'Environment').flatMap(unitWordsOf), io)
  const env: Record<string, string> = Object.fromEntries(
    variables.map((variable) => variable.split(/=(.*)/s, 2)),
  )
  for (const value of unitValuesOf(all, 'EnvironmentFile')) {
    const file = expandWords(unitWordsOf(value.replace(/^-/, '')), io).join(' ')
    for (const [, name = '', text = ''] of ((await textOf(file)) ?? '').matchAll(
      /^\s*(\w+) *=(.*)/gm,
    ))
      env[name] = text.trim().replace(/^(["'])(.*)\1$/, '$2')
  }
  return {
    hasUnit: own !== undefined,
    unit: parseUnit(own ?? ''),
    override,
    words: argumentsOf(all),
    env,
  }
}
