/** Generates the list of docs/compile-reference.md from the table of the reasons for a local compile. */
import { REASON_SECTIONS, type ReasonRow } from '../src/compile/local/reason-table.ts'
import { markdownTable } from './markdown-table.ts'

const HEADINGS = ['reason', 'cached', 'explanation']

/** A reason without an explanation joins the line before it. Throws if only one of the two is cached. */
function linesOf(rows: readonly ReasonRow[]): string[][] {
  const lines: { texts: string[]; isCached: boolean; help: string }[] = []
  for (const { text, isCached, help } of rows) {
    const last = lines.at(-1)
    if (help !== undefined) lines.push({ texts: [text], isCached, help })
    else if (last?.isCached === isCached) last.texts.push(text)
    else throw new Error(`the reason "${text}" needs an explanation`)
  }
  return lines.map(({ texts, isCached, help }) => [
    texts.map((text) => `\`${text}\``).join(', '),
    isCached ? 'yes' : 'no',
    help,
  ])
}

export const reasonTables = (): string =>
  REASON_SECTIONS.flatMap(({ title, note = [], rows }) =>
    [`### ${title}`, note, markdownTable(HEADINGS, linesOf(Object.values(rows)))].flat(),
  ).join('\n\n')
