/** Parses a list of derivations from stdin: `.drv` paths, or the output of `nix-eval-jobs`. */
import * as z from 'zod'
import type { GraphSource } from '../../client/upload/graph-source.ts'

const Line = z.union([
  z.object({ attr: z.string(), drvPath: z.string() }),
  z.object({ attr: z.string(), error: z.string() }),
])

export interface ListedDerivations {
  readonly paths: readonly string[]
  /** Messages about attributes that failed to evaluate. */
  readonly problems: GraphSource['hints']
}

/** Returns undefined if the text is not a derivation list. A non-empty `attributes` filters the list. */
export function parseDerivationList(
  text: string,
  attributes: readonly string[],
): ListedDerivations | undefined {
  const paths: string[] = []
  const problems: string[] = []
  for (const [line] of text.matchAll(/[^\n]+/g)) {
    if (line.trim() === '') continue
    if (/^\/\S+\.drv$/.test(line)) {
      paths.push(line)
      continue
    }
    // Skip parsing unless this looks like nix-eval-jobs output: a JSON graph file may be one multi-megabyte line.
    if (!line.includes('"attr"')) return undefined
    const told = Line.safeParse(parseJson(line)).data
    if (told === undefined) return undefined
    if (attributes.length > 0 && !attributes.includes(told.attr)) continue
    if ('drvPath' in told) paths.push(told.drvPath)
    else problems.push(`${told.attr} is left out, for it cannot be evaluated: ${told.error.trim()}`)
  }
  return paths.length + problems.length === 0 ? undefined : { paths, problems }
}

function parseJson(line: string): unknown {
  try {
    return JSON.parse(line)
  } catch {
    return undefined
  }
}
