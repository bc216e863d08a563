/** Formats tables with upper-case headers, two spaces between columns, no borders and right-aligned numbers. */
import { displayWidth } from '../../base/display-width.ts'
import { padEnd, padStart, printableLine, truncate, type Style } from './style.ts'

export interface Column<Row> {
  readonly header: string
  readonly cell: (row: Row) => string
  readonly align?: 'right'
  /** Drop priority: on a narrow terminal, the columns with the highest value are dropped first. Unset means never. */
  readonly spare?: number
}

export interface TableOptions {
  readonly style: Style
  /** Terminal width. If undefined, lines are not truncated. */
  readonly width?: number | undefined
}

/** Minimum width to which the last column is truncated before optional columns are dropped. */
const LAST_WIDTH_MIN = 24

/** Formats rows as lines, omitting columns whose cells are all empty. */
export function table<Row>(
  columns: readonly Column<Row>[],
  rows: readonly Row[],
  options: TableOptions,
): string[] {
  const all = columns
    .map((column) => ({ column, cells: rows.map((row) => printableLine(column.cell(row))) }))
    .filter(({ cells }) => rows.length === 0 || cells.some((cell) => cell !== ''))
    .map(({ column, cells }) => ({
      spare: column.spare ?? 0,
      cells: [column.header, ...cells],
      pad: column.align === 'right' ? padStart : padEnd,
      width: [column.header, ...cells].reduce(
        (most, cell) => Math.max(most, displayWidth(cell)),
        0,
      ),
    }))
  const used = fitting(all, options.width)
  return Array.from({ length: rows.length + 1 }, (_, at) => {
    const line = used
      .map(({ cells, pad, width }) => pad(cells[at] ?? '', width))
      .join('  ')
      .trimEnd()
    return options.width === undefined ? line : truncate(options.style, line, options.width)
  })
}

interface Sized {
  readonly width: number
  readonly spare: number
}

/** Drops optional columns until the table fits `width`. */
function fitting<T extends Sized>(columns: readonly T[], width: number | undefined): readonly T[] {
  if (width === undefined) return columns
  let kept = columns
  for (;;) {
    const needed = kept.reduce(
      (sum, column, at) =>
        sum + (at === kept.length - 1 ? Math.min(column.width, LAST_WIDTH_MIN) : column.width + 2),
      0,
    )
    const spare = kept.reduce((most, column) => Math.max(most, column.spare), 0)
    if (needed <= width || spare === 0) return kept
    kept = kept.filter((column) => column.spare !== spare)
  }
}
