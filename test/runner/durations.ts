/** The seconds that each test file took in each tier, during a whole run on two cores. They only order and plan runs. */
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { ROOT } from './checkout.ts'
import { TIERS, type Tier } from './tiers.ts'

const PATH = join(import.meta.dirname, 'durations.json')
export const START_SECONDS = 2
const NEW_END_TO_END_SECONDS = 30

const RECORDED: Readonly<Record<Tier, Readonly<Record<string, number>>>> = JSON.parse(
  readFileSync(PATH, 'utf8'),
)

export function recordedSecondsOf(test: string, tiers: readonly Tier[]): number {
  const isNew = test.startsWith('test/e2e/') && TIERS.every((tier) => !RECORDED[tier][test])
  if (isNew) return NEW_END_TO_END_SECONDS
  return tiers.reduce((sum, tier) => sum + (RECORDED[tier][test] ?? 0), 0)
}

/** Estimates the time of a test file in a process of its own. */
export const secondsOf = (test: string): number => START_SECONDS + recordedSecondsOf(test, TIERS)

/** Replaces the durations of these files. It drops those of deleted files, and those that round to zero. */
export function saveDurations(
  measuredMs: Readonly<Record<Tier, ReadonlyMap<string, number>>>,
): void {
  const tiers = TIERS.map((tier) => {
    const all = new Map(Object.entries(RECORDED[tier]))
    for (const [test, ms] of measuredMs[tier]) all.set(test, Math.round(ms / 1000))
    const kept = [...all]
      .filter(([test, seconds]) => seconds > 0 && existsSync(join(ROOT, test)))
      .toSorted(([a], [b]) => (a < b ? -1 : 1))
    return [tier, Object.fromEntries(kept)]
  })
  writeFileSync(PATH, `${JSON.stringify(Object.fromEntries(tiers), undefined, 2)}\n`)
}
