/** A parsed file that still knows where each of its values stands, so that every error can show the line. */
import { MeshError, type ErrorCode } from '../../base/errors.ts'
import { shortened } from '../../base/shortened.ts'
import type { Outline, Position } from '../../formats/outline.ts'
import { displayWidth } from '../../client/text/style.ts'

export type Path = readonly (string | number)[]

export interface Located {
  /** The file's name as the user gave it. */
  readonly name: string
  readonly value: unknown
  readonly positions: Pick<Outline, 'find'>
  /** Empty for what was not read from text. */
  readonly lines: readonly string[]
}

/** `file:line:column`, or the file alone. */
export function whereOf({ name }: Pick<Located, 'name'>, position: Position | undefined): string {
  return position === undefined ? name : `${name}:${position.line}:${position.column}`
}

/** An excerpt of a longer line is the part around the place: with its number it fits a terminal of 80 columns. */
const EXCERPT_WIDTH = 70
const BEFORE_PLACE_WIDTH = 50

/** The source line with a caret below; empty where there is none. */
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
  // Tabs stay tabs, so that the caret stands below its character.
  const indent = before
    .split('\t')
    .map((part) => ' '.repeat(displayWidth(part)))
    .join('\t')
  return `\n${number} | ${before}${after}\n${' '.repeat(number.length)} | ${indent}^`
}

/** An error at a place of the file, with its line. */
export function errorAt(
  located: Pick<Located, 'name' | 'lines'>,
  position: Position | undefined,
  code: ErrorCode,
  message: string,
  hints: readonly string[] = [],
): MeshError {
  return new MeshError(code, shortened(message) + excerpt(located.lines, position), {
    where: whereOf(located, position),
    hints,
  })
}
