/** Shares action cache entries between a coordinator and the nodes above and below it. */
import type { ActionCache } from '../../../store/results/action-cache.ts'
import type { Digest } from '../../../wire/core/digest.ts'
import { machinesOfResult, type SignedResult } from '../../../wire/jobs/result.ts'
import { RESULT_KEYS_MAX } from '../../../wire/work/work-messages.ts'
import type { SchedulerDriver } from '../driver/driver.ts'

/** Maximum number of results returned for a job, which has one per environment that it was built in. */
const RESULTS_PER_KEY_MAX = 4

interface SharedResultsDeps {
  readonly driver: SchedulerDriver
  readonly actions: ActionCache
  readonly mayBuild: (peerId: string) => boolean
}

export class ActionCacheExchange {
  readonly #deps: SharedResultsDeps

  constructor(deps: SharedResultsDeps) {
    this.#deps = deps
  }

  /** Returns the local action cache's results for the job keys. */
  async find(keys: readonly Digest[]): Promise<readonly SignedResult[]> {
    const { actions } = this.#deps
    return [...(await actions.resultsOf(keys)).values()]
      .flatMap((hits) => hits.slice(0, RESULTS_PER_KEY_MAX))
      .map(({ signed }) => actions.countersigned(signed))
  }

  /** Imports results coordinated by a child or its descendants. Returns the new results. */
  takeFrom(child: string, results: readonly SignedResult[]): Promise<readonly SignedResult[]> {
    const { driver, mayBuild } = this.#deps
    const isBelow = (peerId: string): boolean =>
      peerId === child || driver.scheduler.members.of(peerId)?.via === child
    return driver.take(
      results,
      (result, ownerId) =>
        isBelow(ownerId) &&
        isBelow(result.builder.peerId) &&
        machinesOfResult(result).every(mayBuild),
    )
  }

  /** Queries the parent for cached results of all open jobs. */
  async lookAbove(
    ask: (keys: readonly Digest[]) => Promise<readonly SignedResult[]>,
  ): Promise<void> {
    const { driver } = this.#deps
    const keys: Digest[] = []
    for (const [job] of driver.scheduler.state.openJobs.values())
      if (job !== undefined) keys.push(job.key)
    for (let at = 0; at < keys.length; at += RESULT_KEYS_MAX)
      await driver.take(await ask(keys.slice(at, at + RESULT_KEYS_MAX)), () => true)
  }
}
