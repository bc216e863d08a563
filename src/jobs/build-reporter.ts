/** Sends the client's build statistics to its open requests. The reports also act as heartbeats. */
import type { Clock, Timer } from '../base/clock.ts'
import type { BuildReportRequest } from '../wire/jobs/build-report.ts'
import type { JobApi } from './port.ts'
import { pathOf } from '../wire/routes/route-path.ts'

const REPORT_MS = 5_000

interface BuildReporterDeps {
  readonly clock: Clock
  readonly port: () => JobApi
  readonly contents: () => Pick<BuildReportRequest, 'report' | 'share'>
  /** The ids of the requests that must stay open. */
  readonly needed: () => readonly string[]
}

export class BuildReporter {
  readonly #deps: BuildReporterDeps
  #timer: Timer | undefined

  constructor(deps: BuildReporterDeps) {
    this.#deps = deps
  }

  /** Reports periodically until `needed` returns no requests. */
  start(): void {
    this.#timer ??= this.#deps.clock.setTimer(REPORT_MS, () => {
      this.#timer = undefined
      const ids = this.#deps.needed()
      void this.flush(ids)
      if (ids.length > 0) this.start()
    })
  }

  async flush(ids: readonly string[] = this.#deps.needed()): Promise<void> {
    await Promise.all(ids.map((id) => this.send(id, { isLast: false })))
  }

  stop(): void {
    this.#timer?.cancel()
  }

  /** Sends one report. Never rejects: the next report replaces a lost one, and an idle request closes anyway. */
  async send(id: string, how: Pick<BuildReportRequest, 'isLast' | 'isInterrupted'>): Promise<void> {
    const { port, contents } = this.#deps
    const order: BuildReportRequest = { ...contents(), ...how }
    await port()
      .post(pathOf('POST /api/requests/{id}/report', { id }), order)
      .catch(() => undefined)
  }
}
