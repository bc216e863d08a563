/** Refuses a derivation file that is over a limit, before its values are built or checked. */
import {
  DEPTH_MAX,
  KeyPositionIndex,
  type KeyPositionIndexOptions,
} from '../../formats/key-position-index.ts'
import { INPUTS_MAX } from '../../wire/jobs/derivation.ts'
import { KEYS_MAX } from '../../wire/codec/parse-first.ts'
import { errorAt, type ParsedFile } from './parsed-file.ts'
import { GRAPH_DERIVATIONS_MAX, tooManyDerivations } from '../../wire/jobs/graph-pieces.ts'

/** The tables that count toward the derivation limit. Each source becomes a derivation. */
const TABLES = ['derivation', 'sources']
const KEYS_OF_ONE = [
  ['inputs', INPUTS_MAX],
  ['env', KEYS_MAX],
] as const

/** Scans the file's structure, stopping at the first derivation over the limit. Throws MESH0201 or MESH0210. */
export function scanWithinLimits(
  name: string,
  text: string,
  format: KeyPositionIndexOptions['format'],
): KeyPositionIndex {
  const keyPositions = new KeyPositionIndex(text, {
    format,
    limit: { tables: TABLES, max: GRAPH_DERIVATIONS_MAX },
  })
  if (keyPositions.excess === undefined) return keyPositions
  const { of, position } = keyPositions.excess
  const file = { name, lines: text.split(/\r?\n/, position.line) }
  if (of === 'depth') throw errorAt(file, position, 'MESH0201', `nested deeper than ${DEPTH_MAX}`)
  const { code, message, hints } = tooManyDerivations('the file')
  throw errorAt(file, position, code, message, hints)
}

/** Checks the limits on the parsed value, since a generator has no text to scan. Throws MESH0210 or MESH0211. */
export function checkGraphSizeLimits(parsedFile: ParsedFile): void {
  const derivations = tableIn(parsedFile.value, 'derivation')
  const names = Object.keys(derivations)
  const count = names.length + Object.keys(tableIn(parsedFile.value, 'sources')).length
  if (count > GRAPH_DERIVATIONS_MAX) {
    const { code, message, hints } = tooManyDerivations('the file', count)
    throw errorAt(parsedFile, undefined, code, message, hints)
  }
  for (const name of names)
    for (const [key, max] of KEYS_OF_ONE) {
      const { length } = Object.keys(tableIn(tableIn(derivations, name), key))
      if (length <= max) continue
      const position = parsedFile.positions.find('key', ['derivation', name, key])
      const message = `[derivation.${name}]: ${key} has ${length} entries, the limit is ${max}`
      throw errorAt(parsedFile, position, 'MESH0211', message)
    }
}

function tableIn(parent: unknown, key: string): object {
  const table: unknown = Reflect.get(Object(parent), key)
  return typeof table === 'object' && table !== null ? table : {}
}
