/** The duration of each slow test file, in seconds, during a whole run on two cores. */
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { ROOT } from './checkout.ts'

const PATH = join(import.meta.dirname, 'durations.json')
const RECORDED_SECONDS_MIN = 3
const START_SECONDS = 2
const NEW_END_TO_END_SECONDS = 30

const recorded: Readonly<Record<string, number>> = JSON.parse(readFileSync(PATH, 'utf8'))

/** Estimates the time of a test file in a process of its own. */
export const secondsOf = (test: string): number =>
  START_SECONDS + (recorded[test] ?? (test.startsWith('test/e2e/') ? NEW_END_TO_END_SECONDS : 0))

/** Replaces the durations of these files, and drops those of deleted files. */
export function saveDurations(measuredMs: ReadonlyMap<string, number>): void {
  const all = new Map(Object.entries(recorded))
  for (const [test, ms] of measuredMs) all.set(test, Math.round(ms / 1000))
  const kept = [...all]
    .filter(([test, seconds]) => seconds >= RECORDED_SECONDS_MIN && existsSync(join(ROOT, test)))
    .toSorted(([a], [b]) => (a < b ? -1 : 1))
  writeFileSync(PATH, `${JSON.stringify(Object.fromEntries(kept), undefined, 2)}\n`)
}
