/** Parses derivation files written in TOML. */
import { TomlSyntaxError, parseTomlValue } from '../../formats/toml-value.ts'
import { errorAt, type ParsedFile } from './parsed-file.ts'
import { scanWithinLimits } from './size-limits.ts'

/** Parses TOML, keeping source positions. Throws MESH0201 or MESH0210. */
export function parseToml(name: string, text: string): ParsedFile {
  const positions = scanWithinLimits(name, text, 'toml')
  const lines = text.split(/\r?\n/)
  try {
    return { name, value: parseTomlValue(text), positions, lines }
  } catch (error) {
    if (!(error instanceof TomlSyntaxError)) throw error
    throw errorAt({ name, lines }, error, 'MESH0201', error.message)
  }
}
