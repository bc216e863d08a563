/** A parsed file with the source position of each value, so that errors can show the line. */
import { MeshError, type ErrorCode } from '../../base/errors.ts'
import { truncateText } from '../../base/truncate-text.ts'
import type { KeyPositionIndex, Position } from '../../formats/key-position-index.ts'
import { displayWidth } from '../../base/display-width.ts'

export type KeyPath = readonly (string | number)[]

export interface ParsedFile {
  /** The file's name as the user gave it. */
  readonly name: string
  readonly value: unknown
  readonly positions: Pick<KeyPositionIndex, 'find'>
  /** The source lines; empty if the value was not parsed from text. */
  readonly lines: readonly string[]
}

/** Formats a position as `file:line:column`, or just the file name if the position is unknown. */
export function formatPosition(
  { name }: Pick<ParsedFile, 'name'>,
  position: Position | undefined,
): string {
  return position === undefined ? name : `${name}:${position.line}:${position.column}`
}

/** Maximum width of a source excerpt, so that it fits 80 columns together with its line number. */
const EXCERPT_WIDTH = 70
const BEFORE_PLACE_WIDTH = 50

/** Returns the source line with a caret under the position, or an empty string if the line is unknown. */
function excerpt(lines: readonly string[], position: Position | undefined): string {
  const line = position === undefined ? undefined : lines[position.line - 1]
  if (position === undefined || line === undefined) return ''
  const number = String(position.line)
  const at = position.column - 1
  const isLong = line.length > EXCERPT_WIDTH
  const start = isLong ? Math.max(0, at - BEFORE_PLACE_WIDTH) : 0
  const end = isLong ? start + EXCERPT_WIDTH : line.length
  const before = `${start > 0 ? '... ' : ''}${line.slice(start, at)}`
  const after = `${line.slice(at, end)}${end < line.length ? ' ...' : ''}`
  // Preserve tabs so that the caret lines up.
  const indent = before
    .split('\t')
    .map((piece) => ' '.repeat(displayWidth(piece)))
    .join('\t')
  return `\n${number} | ${before}${after}\n${' '.repeat(number.length)} | ${indent}^`
}

/** Creates an error that points to a position and quotes its source line. */
export function errorAt(
  parsedFile: Pick<ParsedFile, 'name' | 'lines'>,
  position: Position | undefined,
  code: ErrorCode,
  message: string,
  hints: readonly string[] = [],
): MeshError {
  return new MeshError(code, truncateText(message) + excerpt(parsedFile.lines, position), {
    where: formatPosition(parsedFile, position),
    hints,
  })
}
