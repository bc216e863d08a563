/** Renders a configuration file with an explanatory comment above each value. */
import type { ProposedSetting, SettingValue } from '../proposals/proposal.ts'
import { wrapWords } from '../../../../base/word-wrap.ts'

const SECTIONS = ['node', 'worker', 'worker.owner', 'store', 'http']
/** Line width that still fits an 80-column terminal when the file is shown indented. */
const COLUMNS = 77

/** Renders the choices as TOML. The output does not depend on their order. */
export function settingsToml(choices: readonly ProposedSetting[], title: string): string {
  const bySection = Map.groupBy(
    choices.toSorted((a, b) => (a.setting < b.setting ? -1 : 1)),
    ({ setting }) => setting.slice(0, setting.lastIndexOf('.')),
  )
  const known = SECTIONS.filter((section) => bySection.has(section))
  const others = [...bySection.keys()].filter((section) => !SECTIONS.includes(section))
  const lines = wrapWords(title, COLUMNS, { indent: '# ' })
  for (const section of [...known, ...others.toSorted()]) {
    lines.push('', `[${section}]`)
    for (const { setting, value, reason } of bySection.get(section) ?? [])
      lines.push(
        ...wrapWords(reason, COLUMNS, { indent: '# ' }),
        `${setting.slice(section.length + 1)} = ${tomlValue(value)}`,
      )
  }
  return `${lines.join('\n')}\n`
}

/** Formats a value as TOML. JSON is valid TOML here, except that DEL must be escaped. */
function tomlValue(value: SettingValue): string {
  const text =
    typeof value === 'object'
      ? `[${value.map((item) => JSON.stringify(item)).join(', ')}]`
      : JSON.stringify(value)
  return text.replaceAll('\u007f', String.raw`\u007f`)
}

export const indented = (text: string): string => text.trimEnd().replaceAll(/^(?=.)/gm, '  ')
