/** The CPU seconds of each test file, with all its seeds and without the start of its process. They order and plan runs. */
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { ROOT } from './checkout.ts'

const PATH = join(import.meta.dirname, 'durations.json')
export const START_SECONDS = 2

const read = (): Map<string, number> =>
  new Map(Object.entries<number>(JSON.parse(readFileSync(PATH, 'utf8'))))

export const RECORDED_SECONDS: ReadonlyMap<string, number> = read()

/** Estimates the time of a test file in a process of its own. */
export const secondsOf = (test: string): number => START_SECONDS + (RECORDED_SECONDS.get(test) ?? 0)

/** Replaces the times of these files, and drops those of deleted files. */
export function saveDurations(measured: ReadonlyMap<string, number>): void {
  const kept = [...new Map([...read(), ...measured])]
    .filter(([test]) => existsSync(join(ROOT, test)))
    .map(([test, seconds]) => [test, Math.round(seconds)] as const)
    .toSorted(([a], [b]) => (a < b ? -1 : 1))
  writeFileSync(PATH, `${JSON.stringify(Object.fromEntries(kept), undefined, 2)}\n`)
}
