/** `DIR/reloaded.json`: how the last reload of the daemon has ended, for `mesh-node reload`. A signal has no answer. */
import { readFileSync, renameSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import * as z from 'zod'

const FILE = 'reloaded.json'

const ReloadOutcome = z.object({
  pid: z.int(),
  /** Reloads of that process so far. */
  count: z.int(),
  /** Why nothing was changed. */
  problems: z.array(z.string()),
  /** Settings that wait for the next start. */
  later: z.array(z.string()),
})
export type ReloadOutcome = z.infer<typeof ReloadOutcome>

export function writeReloadOutcome(data: string, outcome: ReloadOutcome): void {
  const path = join(data, FILE)
  writeFileSync(`${path}.new`, `${JSON.stringify(outcome)}\n`)
  renameSync(`${path}.new`, path)
}

/** Undefined where that process has written none: it is of an older version, or its disk is full. */
export function readReloadOutcome(data: string, pid: number): ReloadOutcome | undefined {
  try {
    const outcome = ReloadOutcome.parse(JSON.parse(readFileSync(join(data, FILE), 'utf8')))
    return outcome.pid === pid ? outcome : undefined
  } catch {
    return undefined
  }
}
