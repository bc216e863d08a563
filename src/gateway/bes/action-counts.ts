/** Reads Bazel's own count of cache hits and executed actions. No single node sees all of them. */
import type { BuildReport } from '../../wire/jobs/build-report.ts'
import type { Message } from '../grpc/protobuf.ts'
import {
  BUILD_METRICS,
  BUILD_METRICS_ACTION_SUMMARY,
  BUILD_METRICS_ACTION_SUMMARY_RUNNER_COUNT,
} from './event-fields.ts'

/** These rows stand for no lookup in the remote cache. */
const UNCOUNTED = /^(?:total|internal|deduplicated|(?!remote ).* cache hit)$/

/** Returns undefined for a Bazel that sends no counts. */
export function actionReportOf(metrics: Message): BuildReport | undefined {
  const runners =
    metrics.get(BUILD_METRICS.actionSummary)?.get(BUILD_METRICS_ACTION_SUMMARY.runnerCount) ?? []
  if (runners.length === 0) return undefined
  const counts = { localHit: 0, remoteHit: 0, remote: 0, local: 0, failed: 0 }
  for (const runner of runners) {
    const name = runner.get(BUILD_METRICS_ACTION_SUMMARY_RUNNER_COUNT.name)
    if (UNCOUNTED.test(name)) continue
    const outcome =
      name === 'remote cache hit' ? 'remoteHit' : name === 'remote' ? 'remote' : 'local'
    // The field is an int32. The root would refuse any other number, and the verdict with it.
    counts[outcome] += Math.max(0, runner.get(BUILD_METRICS_ACTION_SUMMARY_RUNNER_COUNT.count) | 0)
  }
  return { unit: 'action', counts, misses: [], local: [], slowest: [], failed: [] }
}
