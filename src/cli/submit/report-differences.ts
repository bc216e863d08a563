/** Reports the first differing paths when the outputs of a request were not reproducible. */
import { MeshError } from '../../base/errors.ts'
import type { Failure } from '../../wire/api/api.ts'
import { JobDiff } from '../../wire/jobs/comparisons.ts'
import type { Client } from '../../client/api/client.ts'
import { compareBuildPair, differingPair } from '../../client/outputs/compare-builds.ts'
import { differenceLines, differencePathOf } from '../views/diff-view.ts'

/** Limits on the failures compared and the paths shown for each. `mesh jobs diff` shows more. */
const FAILURES_MAX = 3
const PATHS_MAX = 3

export interface DifferenceReport {
  readonly job: string
  readonly paths: readonly string[]
  readonly lines: readonly string[]
}

/** Compares the outputs of non-reproducible jobs. Read errors become notes, since the request has already failed. */
export async function diffUnreproducibleOutputs(
  client: Client,
  failures: readonly Failure[],
): Promise<DifferenceReport[]> {
  const told: DifferenceReport[] = []
  const differing = failures.filter(({ code }) => code === 'MESH0405').slice(0, FAILURES_MAX)
  for (const { job, name } of differing) {
    try {
      const answer = await client.call('GET /api/jobs/{id}/diff', JobDiff, { id: job })
      const pair = differingPair(answer)
      if (pair === undefined) continue
      const { differences, count } = await compareBuildPair(client, pair)
      const shown = differences.slice(0, PATHS_MAX)
      const nodes = { first: pair.first.node, second: pair.second.node }
      const hidden = count - shown.length
      told.push({
        job,
        paths: shown.map(differencePathOf),
        lines: [
          `${name}: ${nodes.first} and ${nodes.second} differ in`,
          ...shown.flatMap((difference) => differenceLines(difference, nodes)),
          ...(hidden > 0 ? [`  and ${hidden} more: mesh jobs diff ${job}`] : []),
        ],
      })
    } catch (error) {
      if (!(error instanceof MeshError)) throw error
      told.push({ job, paths: [], lines: [`${name}: not compared now: ${error.message}`] })
    }
  }
  return told
}
