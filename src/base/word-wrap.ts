/** Word-wraps text, also with aligned columns. `wrap-ansi` would load `string-width`; see display-width.ts. */
import { displayWidth } from './display-width.ts'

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
): readonly string[] {
  if (columns === undefined) return lines
  return lines.flatMap((line) => (displayWidth(line) <= columns ? [line] : foldLine(line, columns)))
}

function foldLine(line: string, columns: number): string[] {
  const columnsBefore = /^.*\S {2,}(?=\S)/.exec(line)?.[0]
  const head = columnsBefore ?? /^ */.exec(line)?.[0] ?? ''
  const isBeside = columnsBefore === undefined || columns - displayWidth(head) >= TEXT_WIDTH_MIN
  const indent = isBeside ? ' '.repeat(displayWidth(head)) : BELOW
  const text = line.slice(head.length)
  const lines = wrapWords(text, columns, { first: isBeside ? head : indent, indent })
  return isBeside ? lines : [head.trimEnd(), ...lines]
}

/** Wraps text without splitting words. Its first line starts with `first`, and the others with `indent`. */
export function wrapWords(
  text: string,
  columns: number,
  { indent = '', first = indent }: { readonly indent?: string; readonly first?: string } = {},
): string[] {
  const [head = '', ...words] = text.split(' ')
  const lines: string[] = []
  let line = first + head
  for (const word of words)
    if (displayWidth(`${line} ${word}`) <= columns) line += ` ${word}`
    else {
      lines.push(line)
      line = indent + word
    }
  return [...lines, line]
}

/** Like `wordWrapLines`, for a multi-line string. */
export const wordWrapText = (text: string, columns: number | undefined): string =>
  wordWrapLines(text.split('\n'), columns).join('\n')
