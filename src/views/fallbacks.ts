/** Says how many compiles fell back to the client's machine, and why. */
import { plural } from '../base/units.ts'
import type { FallbackCounts, FallbackReason } from '../wire/jobs/fallbacks.ts'

const REASONS: Readonly<Record<string, string>> = {
  unavailable: 'no worker took jobs',
  unmatched: 'no worker matched',
  unreachable: 'the mesh was unreachable',
  refused: 'the mesh refused the jobs',
  compiler: 'the compiler did not work on a worker',
  failed: 'the jobs failed only on a worker',
  other: 'the mesh had an error',
} satisfies Record<FallbackReason, string>

/** Lists the most frequent reason first. Returns an empty string if no compile fell back. */
export function fallbackNote(counts: FallbackCounts = {}): string {
  const rows = Object.entries(counts)
    .map(([reason, count = 0]) => ({ text: REASONS[reason] ?? reason, count }))
    .filter(({ count }) => count > 0)
    .toSorted((a, b) => b.count - a.count)
  if (rows.length === 0) return ''
  const total = rows.reduce((sum, { count }) => sum + count, 0)
  const why = rows.map(({ text, count }) => (rows.length === 1 ? text : `${text} (${count})`))
  return `${plural(total, 'compile')} fell back to the client: ${why.join(', ')}`
}
