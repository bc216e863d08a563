/** A parsed TOML configuration file that keeps source positions, so that errors can quote the line. */
import { MeshError, type ErrorCode } from '../../base/errors.ts'
import { truncateText } from '../../base/truncate-text.ts'
import {
  DEPTH_MAX,
  KeyPositionIndex,
  type Path,
  type Position,
} from '../../formats/key-position-index.ts'
import { TomlSyntaxError, parseTomlValue } from '../../formats/toml-value.ts'

const EXCERPT_COLUMNS_MAX = 160

export class ConfigFile {
  readonly path: string
  readonly value: unknown
  readonly #lines: readonly string[]
  readonly #keyPositions: KeyPositionIndex

  /** Parses the TOML text. Throws MESH0201 for a syntax error. */
  constructor(path: string, text: string) {
    this.path = path
    this.#lines = text.split(/\r?\n/)
    this.#keyPositions = new KeyPositionIndex(text, { format: 'toml' })
    const { excess } = this.#keyPositions
    if (excess !== undefined)
      throw this.#error('MESH0201', excess.position, `nested deeper than ${DEPTH_MAX}`, [])
    this.value = this.#valueOf(text)
  }

  #valueOf(text: string): unknown {
    try {
      return parseTomlValue(text)
    } catch (error) {
      if (!(error instanceof TomlSyntaxError)) throw error
      throw this.#error('MESH0201', error, error.message, [])
    }
  }

  /** Returns the `FILE:LINE:COLUMN` of the value at `path`, if the file has one. */
  whereOf(path: Path): string | undefined {
    const position = this.#keyPositions.findValue(path)
    return position === undefined ? undefined : this.#where(position)
  }

  /** Returns an error located at the key or value of `path`, or else at the enclosing table. */
  errorAt(
    side: 'key' | 'value',
    path: Path,
    message: string,
    hints: readonly string[] = [],
  ): MeshError {
    const position = this.#keyPositions.find(side, path)
    if (position !== undefined) return this.#error('MESH0104', position, message, hints)
    return new MeshError('MESH0104', message, { where: this.path, hints })
  }

  #error(
    code: ErrorCode,
    position: Position,
    message: string,
    hints: readonly string[],
  ): MeshError {
    return new MeshError(code, truncateText(message) + this.#excerpt(position), {
      where: this.#where(position),
      hints,
    })
  }

  #where({ line, column }: Position): string {
    return `${this.path}:${line}:${column}`
  }

  /** Returns the source line with a caret under the column. Tabs are preserved to keep the caret aligned. */
  #excerpt({ line, column }: Position): string {
    const text = this.#lines[line - 1]
    if (text === undefined || column > EXCERPT_COLUMNS_MAX) return ''
    const indent = text.slice(0, column - 1).replaceAll(/[^\t]/g, ' ')
    const margin = ' '.repeat(String(line).length)
    return `\n${line} | ${text.slice(0, EXCERPT_COLUMNS_MAX)}\n${margin} | ${indent}^`
  }
}
