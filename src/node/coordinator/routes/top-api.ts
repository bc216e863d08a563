/** `GET /api/top`. Clients poll it every second, and all of them share one response. */
import { topView } from '../../../scheduler/explain/top.ts'
import type { TopSnapshot } from '../../../wire/api/api.ts'
import type { SchedulerDriver } from '../driver/driver.ts'

/** Maximum age of the cached response. */
const FRESH_MS = 500

export interface TopApiDeps {
  readonly driver: SchedulerDriver
  readonly selfName: () => string
}

export class TopApi {
  readonly #deps: TopApiDeps
  #last: { readonly atMs: number; readonly top: TopSnapshot } | undefined

  constructor(deps: TopApiDeps) {
    this.#deps = deps
  }

  view(): TopSnapshot {
    const { driver, selfName } = this.#deps
    const eventTime = driver.moment()
    if (this.#last !== undefined && eventTime.nowMs - this.#last.atMs < FRESH_MS)
      return this.#last.top
    const top = topView(driver.scheduler, eventTime, {
      name: selfName(),
      perSecond: driver.perSecond,
    })
    this.#last = { atMs: eventTime.nowMs, top }
    return top
  }
}
