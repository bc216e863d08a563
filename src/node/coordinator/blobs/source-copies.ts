/** Copies the sources of active requests to store nodes, so that the submitter may go offline. One try at a time each. */
import type { Logger } from 'pino'
import type { Request } from '../../../scheduler/state/model.ts'
import type { LocalBlobIndex } from './local-blob-index.ts'
import type { Driver } from '../driver/driver.ts'

interface SourceCopiesDeps {
  readonly log: Logger
  readonly driver: Driver
  readonly locator: LocalBlobIndex
  readonly signal: AbortSignal
}

export class SourceCopies {
  readonly #deps: SourceCopiesDeps
  /** Requests whose sources are on their way. */
  readonly #underWay = new Set<string>()

  constructor(deps: SourceCopiesDeps) {
    this.#deps = deps
  }

  makeAll(): void {
    for (const request of this.#deps.driver.scheduler.state.active) this.make(request)
  }

  make(request: Request): void {
    const { log, driver, locator, signal } = this.#deps
    const { id } = request.wire
    if (request.state !== 'active' || request.detachable || this.#underWay.has(id)) return
    // Its client stays until the end, and workers get each source when they need it.
    if (request.inParts !== undefined) return
    this.#underWay.add(id)
    void locator
      .makeDetachable(request, signal)
      .then(
        (isDone) => {
          if (isDone) driver.apply({ type: 'detachable', request: id })
        },
        (error: unknown) =>
          log.debug({ err: error, request: id }, 'request could not be made detachable'),
      )
      .finally(() => this.#underWay.delete(id))
  }
}
