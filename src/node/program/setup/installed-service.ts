/**
 * Asks systemd what it starts. The command is still read from the file that has it, since systemd prints its words
 * without their quotes, and `install-service` keeps them as they were written.
 */
import { globSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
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
  const path = unitPathOf(owner.io)
  const own = await textOf(path)
  const shown = await askSystemd(owner)
  // systemd says nothing about the drop-ins of a unit that is not installed yet.
  const dropIns =
    shown === undefined
      ? globSync('*.conf', { cwd: `${path}.d` })
          .map((name) => join(`${path}.d`, name))
          .toSorted()
      : unitValuesOf(shown, 'DropInPaths').flatMap(shownWordsOf)
  const texts = await Promise.all(dropIns.map(async (file) => (await textOf(file)) ?? ''))
  const override = dropIns.findLast(
    (_, at) => unitValuesOf(texts[at] ?? '', 'ExecStart').length > 0,
  )
  const written = [own ?? '', ...texts].join('\n\n')
  const settings =
    shown ?? written.replaceAll(/^\s*EnvironmentFile\s*=\s*-?/gm, 'EnvironmentFiles=')
  const variables = unitValuesOf(settings, 'Environment').flatMap(shownWordsOf)
  const env: Record<string, string> = Object.fromEntries(
    variables.map((variable) => variable.split(/=(.*)/s, 2)),
  )
  for (const value of unitValuesOf(settings, 'EnvironmentFiles')) {
    const text = await textOf(value.replace(/ \(ignore_errors=\w+\)$/, ''))
    // systemd reads these files only at a start. `parseEnv` would take a `#` in a value for a comment.
    for (const [, name = '', quoted = ''] of (text ?? '').matchAll(/^\s*(\w+) *=(.*)/gm))
      env[name] = quoted.trim().replace(/^(["'])(.*)\1$/, '$2')
  }
  const unit = parseUnit(own ?? '')
  return { hasUnit: own !== undefined, unit, override, words: argumentsOf(written), env }
}

/** Returns the unit's properties as lines of `KEY=VALUE`. Undefined unless systemd has loaded its current files. */
async function askSystemd({ io, env }: ServiceOwner): Promise<string | undefined> {
  const ask = (...args: readonly string[]): Promise<string> =>
    runCommand(systemctl(io.isRoot, ...args), env, SHOW_MS).catch(() => '')
  const properties = 'LoadState,NeedDaemonReload,DropInPaths,Environment,EnvironmentFiles'
  const show = (): Promise<string> => ask('show', 'mesh-node', `--property=${properties}`)
  let shown = await show()
  if (shown.includes('NeedDaemonReload=yes')) shown = await ask('daemon-reload').then(show)
  return /^LoadState=loaded$/m.test(shown) && /^NeedDaemonReload=no$/m.test(shown)
    ? shown
    : undefined
}
