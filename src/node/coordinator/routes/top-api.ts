/** `GET /api/top`. Clients poll it every second, and all of them share one response. */
import { topView } from '../../../scheduler/explain/top.ts'
import type { Top } from '../../../wire/api.ts'
import type { Driver } from '../driver/driver.ts'

/** How old an answer may be. */
const FRESH_MS = 500

export interface TopApiDeps {
  readonly owner: Driver
  readonly selfName: () => string
}

export class TopApi {
  readonly #deps: TopApiDeps
  #last: { readonly atMs: number; readonly top: Top } | undefined

  constructor(deps: TopApiDeps) {
    this.#deps = deps
  }

  view(): Top {
    const { owner, selfName } = this.#deps
    const moment = owner.moment()
    if (this.#last !== undefined && moment.nowMs - this.#last.atMs < FRESH_MS) return this.#last.top
    const top = topView(owner.scheduler, moment, { name: selfName(), perSecond: owner.perSecond })
    this.#last = { atMs: moment.nowMs, top }
    return top
  }
}
