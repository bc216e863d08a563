/** Word-wraps text with aligned columns to the terminal width. */

/** Minimum width of the last column; if less is left, its text starts on the next line. */
const TEXT_WIDTH_MIN = 24
const BELOW = ' '.repeat(6)

/**
 * Wraps lines to `columns` at word boundaries; a no-op if that is undefined. Continuation lines align with the last
 * column, which is the text after the last run of two or more spaces.
 */
export function wordWrapLines(
  lines: readonly string[],
  columns: number | undefined,
  widthOf: (text: string) => number = ({ length }) => length,
): readonly string[] {
  if (columns === undefined) return lines
  return lines.flatMap((line) =>
    widthOf(line) <= columns ? [line] : foldLine(line, columns, widthOf),
  )
}

function foldLine(line: string, columns: number, widthOf: (text: string) => number): string[] {
  const columnsBefore = /^.*\S {2,}(?=\S)/.exec(line)?.[0]
  const head = columnsBefore ?? /^ */.exec(line)?.[0] ?? ''
  const isBeside = columnsBefore === undefined || columns - widthOf(head) >= TEXT_WIDTH_MIN
  const indent = isBeside ? ' '.repeat(widthOf(head)) : BELOW
  const lines = isBeside ? [] : [head.trimEnd()]
  let current = isBeside ? head : indent
  let isEmpty = true
  for (const word of line.slice(head.length).split(' ')) {
    if (!isEmpty && widthOf(current) + 1 + widthOf(word) > columns) {
      lines.push(current)
      current = indent
      isEmpty = true
    }
    current += isEmpty ? word : ` ${word}`
    isEmpty = false
  }
  return [...lines, current]
}

/** Like `wordWrapLines`, for a multi-line string. */
export const wordWrapText = (text: string, columns: number | undefined): string =>
  wordWrapLines(text.split('\n'), columns).join('\n')
