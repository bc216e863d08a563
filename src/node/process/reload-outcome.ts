/** `DIR/reloaded.json`: passes the outcome of a reload back to `mesh-node reload`, since a signal has no response. */
import { readFileSync, renameSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import * as z from 'zod'

const FILE = 'reloaded.json'

const ReloadOutcome = z.object({
  pid: z.int(),
  count: z.int(),
  /** Configuration errors that prevented the reload. */
  problems: z.array(z.string()),
  /** Changed settings that need a restart. */
  later: z.array(z.string()),
})
export type ReloadOutcome = z.infer<typeof ReloadOutcome>

export function writeReloadOutcome(data: string, outcome: ReloadOutcome): void {
  const path = join(data, FILE)
  writeFileSync(`${path}.new`, `${JSON.stringify(outcome)}\n`)
  renameSync(`${path}.new`, path)
}

/** Returns the last outcome that `pid` wrote, or undefined if it wrote none, as on a full disk. */
export function readReloadOutcome(data: string, pid: number): ReloadOutcome | undefined {
  try {
    const outcome = ReloadOutcome.parse(JSON.parse(readFileSync(join(data, FILE), 'utf8')))
    return outcome.pid === pid ? outcome : undefined
  } catch {
    return undefined
  }
}
