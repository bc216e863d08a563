/** Looks up the scheduler's jobs in the action cache, in batches. */
import { setImmediate as nextTurn } from 'node:timers/promises'
import type { Logger } from 'pino'
import type { Effect, Event } from '../../../scheduler/state/events.ts'
import type { ActionCache } from '../../../store/results/action-cache.ts'
import type { Digest } from '../../../wire/core/digest.ts'
import type { ActionResult } from '../../../wire/jobs/result.ts'
import { RESULT_KEYS_MAX } from '../../../wire/work/work-messages.ts'

/** Number of keys to look up before yielding to the event loop. Verifying this many hits takes about 0.1 s. */
const BATCH = 512

export type Lookup = Extract<Effect, { type: 'lookup' }>

interface LookupDeps {
  readonly log: Logger
  readonly actions: Pick<ActionCache, 'resultsOf'>
  /** Fetches verified results from the parent; undefined at the root. */
  readonly askParent: ((keys: readonly Digest[]) => Promise<readonly ActionResult[]>) | undefined
}

/** Looks jobs up locally, then at the parent. Never rejects: a read error counts as a miss. */
export async function lookUp(
  { log, actions, askParent }: LookupDeps,
  lookups: readonly Lookup[],
): Promise<Extract<Event, { type: 'looked-up' }>[]> {
  const keys = [...new Set(lookups.map(({ key }) => key))]
  const found = new Map<Digest, readonly ActionResult[]>()
  try {
    for (let at = 0; at < keys.length; at += BATCH) {
      if (at > 0) await nextTurn()
      for (const [key, hits] of await actions.resultsOf(keys.slice(at, at + BATCH)))
        found.set(
          key,
          hits.map(({ result }) => result),
        )
    }
  } catch (error) {
    log.warn({ err: error }, 'the action cache could not be read')
  }
  const missed = askParent === undefined ? [] : keys.filter((key) => !found.has(key))
  for (let at = 0; at < missed.length; at += RESULT_KEYS_MAX) {
    const above = (await askParent?.(missed.slice(at, at + RESULT_KEYS_MAX))) ?? []
    for (const [key, results] of Map.groupBy(above, ({ jobKey }) => jobKey)) found.set(key, results)
  }
  return lookups.map(({ job, key }) => ({ type: 'looked-up', job, results: found.get(key) ?? [] }))
}
