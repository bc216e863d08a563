/** Builds the non-interactive `mesh-node init` command that writes the same file. */
import { quoteIfNeeded } from '../../../../base/quote.ts'
import type { ConfigDraft } from './draft.ts'
import { settingsToWrite } from './draft.ts'
import type { SettingValue } from '../proposals/proposal.ts'

const COLUMNS = 79

/**
 * Returns the command, wrapped with backslashes. `flagOf` maps settings to flags. Empty lists are omitted, since they
 * will be proposed again.
 */
export function equivalentCommand(
  draft: ConfigDraft,
  options: { readonly flagOf: ReadonlyMap<string, string>; readonly config: string | undefined },
): string {
  const words = ['mesh-node init --yes']
  if (options.config !== undefined) words.push(`--config ${quoteIfNeeded(options.config)}`)
  words.push(`--for ${draft.jobs}`)
  for (const { setting, value } of settingsToWrite(draft)) {
    const flag = options.flagOf.get(setting)
    const text = flagText(value)
    if (flag !== undefined && text !== undefined)
      words.push(text === '' ? `--${flag}` : `--${flag} ${quoteIfNeeded(text)}`)
  }
  return joined(words)
}

function flagText(value: SettingValue): string | undefined {
  if (typeof value === 'boolean') return value ? '' : undefined
  if (typeof value === 'object') return value.length === 0 ? undefined : value.join(',')
  return String(value)
}

function joined(words: readonly string[]): string {
  const lines: string[] = []
  let line = ''
  for (const word of words) {
    const longer = line === '' ? word : `${line} ${word}`
    // Leave space for the trailing backslash.
    if (line !== '' && longer.length > COLUMNS - 2) {
      lines.push(`${line} \\`)
      line = `  ${word}`
    } else line = longer
  }
  return [...lines, line].join('\n')
}
