/** The table of `mesh why` for a terminal. Pure. */
import { buildNodeMatchTable, type Cell } from '../../views/why-table.ts'
import type { JobWaitExplanation } from '../../wire/api/api.ts'
import { displayWidth } from '../../base/display-width.ts'
import { padEnd, paint, printableLine, type Style } from '../../client/text/style.ts'

/** Width to use when the output is not a terminal. */
const WIDTH_DEFAULT = 80
const INDENT = '  '
const BETWEEN = '  '

export interface RequirementTableOptions {
  readonly style: Style
  readonly width?: number | undefined
}

/** Formats the table of requirements by node. Columns that do not fit continue in further blocks below. */
export function requirementTableLines(
  why: JobWaitExplanation,
  { style, width = WIDTH_DEFAULT }: RequirementTableOptions,
): string[] {
  const { columns, rows } = buildNodeMatchTable(why)
  const labels = ['requirement', ...rows.map(({ label }) => printableLine(label))]
  const labelWidth = Math.max(...labels.map(displayWidth))
  const drawn = columns.map((title, at): Drawn => {
    const cells = [{ text: title, tone: undefined }, ...rows.map((row) => row.cells[at])].map(
      (cell) => ({ tone: cell?.tone, text: printableLine(cell?.text ?? '') }),
    )
    return { cells, width: Math.max(...cells.map(({ text }) => displayWidth(text))) }
  })
  const lines: string[] = []
  for (const block of blocksOf(drawn, width - INDENT.length - labelWidth)) {
    if (lines.length > 0) lines.push('')
    for (const [at, label] of labels.entries()) {
      let line = INDENT + padEnd(label, labelWidth)
      for (const column of block) {
        const cell = column.cells[at]
        const padding = ' '.repeat(Math.max(0, column.width - displayWidth(cell?.text ?? '')))
        line += BETWEEN + painted(style, cell) + padding
      }
      lines.push(line.trimEnd())
    }
  }
  return lines
}

interface Drawn {
  /** The column's cells, starting with its title. */
  readonly cells: readonly Cell[]
  readonly width: number
}

/** Splits columns into blocks that fit the available width, with at least one column per block. */
function blocksOf(columns: readonly Drawn[], room: number): Drawn[][] {
  const blocks: Drawn[][] = []
  let left = 0
  for (const column of columns) {
    const width = BETWEEN.length + column.width
    const block = blocks.at(-1)
    if (block === undefined || width > left) {
      blocks.push([column])
      left = room - width
    } else {
      block.push(column)
      left -= width
    }
  }
  return blocks
}

const painted = (style: Style, cell: Cell | undefined): string =>
  cell === undefined ? '' : cell.tone === undefined ? cell.text : paint(style, cell.tone, cell.text)
