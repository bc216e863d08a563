/** Parses derivation files written in TOML. */
import { TomlProblem, tomlValue } from '../../formats/toml-value.ts'
import { errorAt, type Located } from './located.ts'
import { outlineOf } from './size-limits.ts'

/** Throws MESH0201, MESH0210. */
export function parseToml(name: string, text: string): Located {
  const positions = outlineOf(name, text, 'toml')
  const lines = text.split(/\r?\n/)
  try {
    return { name, value: tomlValue(text), positions, lines }
  } catch (error) {
    if (!(error instanceof TomlProblem)) throw error
    throw errorAt({ name, lines }, error, 'MESH0201', error.message)
  }
}
