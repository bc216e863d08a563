/**
 * In a bundle, compound schemas are made when they are used first. All of them take a tenth of the start
 * of a daemon, which needs few to get ready and many never; a command or a thread needs fewer still.
 */
import { join } from 'node:path'

const COMPOUND = String.raw`z\s*\.(?:object|strictObject|discriminatedUnion|union|tuple|record|array)\(`
const DERIVED = String.raw`[A-Z]\w*\s*\.(?:extend|partial|pick|omit)\(|\w+Schema\(`
/** The formatter begins each further line of a statement with a blank or a closing bracket. */
const REST = String.raw`.*(?:\n[ )\]}].*)*`
const DEFINITION = new RegExp(
  `^((?:export )?const \\w+(?:: z\\.ZodType<\\w+>)? = )((?:${COMPOUND}|${DERIVED})${REST})`,
  'gm',
)

const STAND_IN = JSON.stringify(join(import.meta.dirname, 'late-schema.ts'))

/** Each start uses the schemas of the configuration, and those of `mesh` are also written as JSON schemas. */
const EARLY = /^(?:cli|node\/config)\//

/** Rewrites the source text of the module at `place` below `src`. The bundler drops a schema that nothing names. */
export function withLateSchemas(source: string, place: string): string {
  if (EARLY.test(place)) return source
  const text = source.replaceAll(DEFINITION, '$1/* @__PURE__ */ lateSchema(() => $2\n)')
  return `${text}import { lateSchema } from ${STAND_IN}\n`
}
