/**
 * Asks systemd what it starts. The command is still read from the file that has it, since systemd prints its words
 * without their quotes, and `install-service` keeps them as they were written.
 */
import { readFile } from 'node:fs/promises'
import { hasCode } from '../../../base/errors.ts'
import { unitPathOf } from '../../../io/process/unit-path.ts'
import type { ConfigIo } from '../../config/config-io.ts'
import { argumentsOf, parseUnit, unitValuesOf, type InstalledUnit } from './service-settings.ts'
import { runCommand, systemctl } from './systemctl.ts'
import { shownWordsOf, type UnitWord } from './unit-words.ts'

export interface InstalledService {
  readonly hasUnit: boolean
  readonly unit: InstalledUnit
  /** The drop-in whose command replaces that of the unit. */
  readonly override: string | undefined
  /** The arguments with which the node starts now. */
  readonly words: readonly UnitWord[]
  readonly env: Readonly<Record<string, string>>
}

export interface ServiceOwner {
  readonly io: ConfigIo
  readonly env: Readonly<Record<string, string | undefined>>
}

const SHOW_MS = 10_000

const textOf = (path: string): Promise<string | undefined> =>
  readFile(path, 'utf8').catch((error: unknown) => {
    if (hasCode(error, 'ENOENT', 'ENOTDIR')) return undefined
    throw error
  })

export async function readInstalledService(owner: ServiceOwner): Promise<InstalledService> {
  const own = await textOf(unitPathOf(owner.io))
  const shown = await askSystemd(owner)
  let command = own ?? ''
  let override: string | undefined
  for (const file of unitValuesOf(shown, 'DropInPaths').flatMap(shownWordsOf)) {
    const text = (await textOf(file)) ?? ''
    if (unitValuesOf(text, 'ExecStart').length > 0) [command, override] = [text, file]
  }
  const variables = unitValuesOf(shown, 'Environment').flatMap(shownWordsOf)
  const env: Record<string, string> = Object.fromEntries(
    variables.map((variable) => variable.split(/=(.*)/s, 2)),
  )
  for (const value of unitValuesOf(shown, 'EnvironmentFiles')) {
    const text = await textOf(value.replace(/ \(ignore_errors=\w+\)$/, ''))
    // systemd reads these files only at a start. `parseEnv` would take a `#` in a value for a comment.
    for (const [, name = '', quoted = ''] of (text ?? '').matchAll(/^\s*(\w+) *=(.*)/gm))
      env[name] = quoted.trim().replace(/^(["'])(.*)\1$/, '$2')
  }
  const unit = parseUnit(own ?? '')
  return { hasUnit: own !== undefined, unit, override, words: argumentsOf(command), env }
}

/** Returns the unit's properties as lines of `KEY=VALUE`; none if systemd does not run, which then starts nothing. */
async function askSystemd({ io, env }: ServiceOwner): Promise<string> {
  const ask = (...args: readonly string[]): Promise<string> =>
    runCommand(systemctl(io.isRoot, ...args), env, SHOW_MS).catch(() => '')
  const properties = '--property=NeedDaemonReload,DropInPaths,Environment,EnvironmentFiles'
  const shown = await ask('show', 'mesh-node', properties)
  if (!/^NeedDaemonReload=yes$/m.test(shown)) return shown
  await ask('daemon-reload')
  return await ask('show', 'mesh-node', properties)
}
