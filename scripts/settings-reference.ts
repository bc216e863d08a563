/** Generates the table of docs/configuration.md from the declarations of the settings. */
import type { SettingSpec } from '../src/node/config/setting.ts'
import { SETTINGS } from '../src/node/config/settings.ts'
import { markdownTable } from './markdown-table.ts'

const HEADINGS = ['in TOML', 'flag', 'environment', 'default', 'meaning']

const code = (text: string): string => `\`${text}\``

function cellsOf(spec: SettingSpec): string[] {
  const { section, key, flag, value, env, defaultValue, defaultText, help, meaning } = spec
  return [
    code(`${section}.${key}`),
    code(`--${flag} ${value}`.trimEnd()),
    code(env),
    defaultText ?? (defaultValue === '' ? 'none' : code(defaultValue)),
    meaning ?? help.replace(/ \(default: .*\)$/, ''),
  ].map((cell) => cell.replaceAll('|', String.raw`\|`))
}

/** Returns a Markdown table with a row for each setting. */
export const settingsTable = (): string => markdownTable(HEADINGS, SETTINGS.map(cellsOf))
