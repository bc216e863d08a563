/** Tracks the entry nodes that submit to one open request, and sums their build reports. */
import { BoundedMap } from '../../base/bounded-map.ts'
import {
  OPEN_REQUEST_IDLE_MS,
  REPORT_SLOWEST_MAX,
  type BuildReport,
} from '../../wire/jobs/build-report.ts'
import type { Request } from '../state/model.ts'

/** Maximum number of nodes, and of reports, per request; the least recently updated is evicted. */
const SHARES_MAX = 256

export class BuildReportAggregator {
  readonly #heardMs = new BoundedMap<string, number>(SHARES_MAX)
  readonly #reports = new BoundedMap<string, BuildReport>(SHARES_MAX)

  heard(node: string, nowMs: number): void {
    this.#heardMs.setNewest(node, nowMs)
  }

  left(node: string): void {
    this.#heardMs.delete(node)
  }

  /** Returns the nodes that have neither left nor timed out. */
  active(nowMs: number): string[] {
    return [...this.#heardMs].flatMap(([node, atMs]) =>
      nowMs - atMs < OPEN_REQUEST_IDLE_MS ? [node] : [],
    )
  }

  /** Replaces one sender's report, and returns the sum of all reports. */
  sumWith(share: string, report: BuildReport): BuildReport {
    this.#reports.setNewest(share, { ...report, misses: [], local: [] })
    const all = [...this.#reports.values()]
    const sum = (name: keyof BuildReport['counts']): number =>
      Math.min(
        Number.MAX_SAFE_INTEGER,
        all.reduce((total, { counts }) => total + counts[name], 0),
      )
    return {
      ...report,
      counts: {
        localHit: sum('localHit'),
        remoteHit: sum('remoteHit'),
        remote: sum('remote'),
        local: sum('local'),
        failed: sum('failed'),
      },
      slowest: all
        .flatMap(({ slowest }) => slowest)
        .toSorted((a, b) => b.ms - a.ms)
        .slice(0, REPORT_SLOWEST_MAX),
      failed: all.flatMap(({ failed }) => failed).slice(0, REPORT_SLOWEST_MAX),
    }
  }
}

/** Completes the nodes' report with Bazel's counts, which cover all hits and local actions but name no failures. */
export function withFinalCounts(
  { inParts, failedCount }: Request,
  final: BuildReport,
): BuildReport {
  if (final.unit !== 'action') return final
  const ofNodes = inParts?.report
  // The last report of another endpoint may be a few seconds old.
  const failed = Math.max(failedCount, ofNodes?.counts.failed ?? 0)
  // Bazel counts a failed test as executed, but no other failed action.
  const remote = Math.max(
    final.counts.remote - failed,
    Math.min(final.counts.remote, ofNodes?.counts.remote ?? 0),
  )
  return { ...(ofNodes ?? final), counts: { ...final.counts, remote, failed } }
}
