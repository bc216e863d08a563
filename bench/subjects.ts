/** The files of the benchmarks, by the names of their subjects. */
import { globSync } from 'node:fs'
import { basename } from 'node:path'

const SUFFIX = '.bench.ts'

export const SUBJECT_FILES: ReadonlyMap<string, string> = new Map(
  globSync(`*/*${SUFFIX}`, { cwd: import.meta.dirname })
    .map((file) => [basename(file, SUFFIX), file] as const)
    .toSorted(([a], [b]) => (a < b ? -1 : 1)),
)
