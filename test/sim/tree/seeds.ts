/** Runs the seeds of a test. */
import assert from 'node:assert/strict'
import { FIRST_SEED, IS_SAMPLE, sampleOf } from '../../support/sample.ts'
import { TreeSimulation, type TreeOptions, type TreeReport } from './tree-simulation.ts'

/** Rare events may take this many times the usual number of seeds. */
const FURTHER_FACTOR = 5

/** Returns the sum of a figure over the reports so far. */
type Total = (of: (report: TreeReport) => number | undefined) => number

/**
 * Runs `count` seeds, or a sample of them. `hasCovered` guards against a vacuous pass: outside a sample, further seeds
 * run until it holds, so that no choice of seeds fails by chance.
 */
export function runSeeds(
  first: number,
  count: number,
  options: Omit<TreeOptions, 'seed'>,
  hasCovered: (total: Total) => boolean = () => true,
): void {
  const reports: TreeReport[] = []
  const total: Total = (of) => reports.reduce((sum, report) => sum + (of(report) ?? 0), 0)
  const isEnough = (): boolean => IS_SAMPLE || hasCovered(total)
  while (reports.length < sampleOf(count) || !isEnough()) {
    assert(reports.length < FURTHER_FACTOR * count, `no seeds give ${hasCovered.toString()}`)
    const seed = FIRST_SEED + first + reports.length
    reports.push(new TreeSimulation({ seed, ...options }).run())
  }
}
