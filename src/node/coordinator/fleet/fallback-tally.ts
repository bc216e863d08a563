/** Counts the compiles that fell back to their clients, from the cumulative counts in the reports of builds. */
import { BoundedMap } from '../../../base/bounded-map.ts'
import type { Clock } from '../../../base/clock.ts'
import type { BuildReport } from '../../../wire/jobs/build-report.ts'
import { FallbackReason, type FallbackCounts } from '../../../wire/jobs/fallbacks.ts'

/** A build that reports again after this many others have is counted again. */
const BUILDS_MAX = 10_000
const RECENT_MINUTES = 60

export class FallbackTally {
  /** The counts since this process started. */
  readonly total: FallbackCounts = {}
  readonly #clock: Clock
  readonly #ofBuilds = new BoundedMap<string, FallbackCounts>(BUILDS_MAX)
  readonly #ofMinutes = new BoundedMap<number, FallbackCounts>(RECENT_MINUTES)

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Reports may be repeated, and may arrive out of order. */
  take(fallbacks: BuildReport['fallbacks']): void {
    if (fallbacks === undefined) return
    const minute = this.#minute()
    const ofBuild = this.#ofBuilds.get(fallbacks.build) ?? {}
    const ofMinute = this.#ofMinutes.get(minute) ?? {}
    this.#ofBuilds.setNewest(fallbacks.build, ofBuild)
    this.#ofMinutes.setNewest(minute, ofMinute)
    for (const reason of FallbackReason.options) {
      const count = (fallbacks.counts[reason] ?? 0) - (ofBuild[reason] ?? 0)
      for (const counts of [ofBuild, ofMinute, this.total]) add(counts, reason, count)
    }
  }

  lastHour(): FallbackCounts {
    const sum: FallbackCounts = {}
    for (const [minute, counts] of this.#ofMinutes)
      if (this.#minute() - minute < RECENT_MINUTES)
        for (const reason of FallbackReason.options) add(sum, reason, counts[reason] ?? 0)
    return sum
  }

  #minute(): number {
    return Math.floor(this.#clock.nowMs() / 60_000)
  }
}

function add(counts: FallbackCounts, reason: FallbackReason, count: number): void {
  if (count > 0) counts[reason] = Math.min(Number.MAX_SAFE_INTEGER, (counts[reason] ?? 0) + count)
}
