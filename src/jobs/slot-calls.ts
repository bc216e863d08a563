/** Carries out the effects of a `JobTable` that concern slots, and gives it the workers' answers. */
import type { Clock, Timer } from '../base/clock.ts'
import { RETURNED_JOBS_MAX } from '../wire/jobs/direct.ts'
import type { EarlyOutputSink } from '../wire/jobs/compile-action.ts'
import type { JobRecord, JobTable, JobRun, SlotEffect } from './job-table.ts'
import type { JobApi } from './port.ts'
import type { Lane } from './lanes.ts'
import { pathOf } from '../wire/routes/route-path.ts'

/** How long a worker gets no jobs after it rejected one (`bounced`) or its connection failed (`lost`). */
const PAUSE_MS = { bounced: 100, lost: 10_000 }
const RETURN_AGAIN_MS = 1_000
const LOST = { kind: 'lost', mayHaveStarted: true } as const

interface Deps {
  readonly clock: Clock
  readonly table: JobTable
  readonly port: () => JobApi
  readonly onChange: () => void
}

export class SlotCalls {
  readonly #deps: Deps
  readonly #stops = new WeakMap<JobRun, AbortController>()
  readonly #withdrawals = new WeakMap<JobRun, () => void>()
  readonly #pauses = new WeakMap<Lane, Timer>()
  #isClosed = false

  constructor(deps: Deps) {
    this.#deps = deps
  }

  perform(effect: SlotEffect): void {
    if (effect.kind === 'run') void this.#run(effect.record, effect.run, effect.session)
    else if (effect.kind === 'stop') this.#stops.get(effect.run)?.abort()
    else if (effect.kind === 'withdraw') this.#withdrawals.get(effect.run)?.()
    else
      this.#return(
        effect.request,
        effect.session,
        effect.records.map(({ name }) => name),
      )
  }

  async #run(record: JobRecord, run: JobRun, session: string): Promise<void> {
    const { clock, table, port, onChange } = this.#deps
    const { lane } = run
    const stop = new AbortController()
    this.#stops.set(run, stop)
    record.job.onRunning?.(true)
    const job = { session, worker: lane.pool.record, derivation: record.job.derivation }
    const withdrawn =
      run.isQueued && lane.worker.allowsWithdrawal
        ? new Promise<void>((resolve) => void this.#withdrawals.set(run, resolve))
        : undefined
    const sentAtMs = clock.nowMs()
    const running = port().direct?.run(job, stop.signal, {
      onEarly: earlySinkOf(record, run),
      withdrawn,
    })
    const answer = (await running?.catch(() => LOST)) ?? LOST
    const pause = table.answered(record, run, answer, clock.nowMs() - sentAtMs)
    if (typeof record.state === 'string' && record.state !== 'ended') record.job.onRunning?.(false)
    if (pause !== undefined) {
      const resume = (): void => {
        table.resume(lane)
        onChange()
      }
      this.#pauses.get(lane)?.cancel()
      this.#pauses.set(lane, clock.setTimer(PAUSE_MS[pause], resume))
    }
    onChange()
  }

  /** Hands jobs over to the root's scheduler. Retries until the root responds or the queue closes. */
  #return(request: string, session: string, all: readonly string[]): void {
    const { clock, port } = this.#deps
    for (let at = 0; at < all.length && !this.#isClosed; at += RETURNED_JOBS_MAX) {
      const names = all.slice(at, at + RETURNED_JOBS_MAX)
      port()
        .post(pathOf('POST /api/requests/{id}/return', { id: request }), { session, names })
        .catch(() => clock.setTimer(RETURN_AGAIN_MS, () => this.#return(request, session, names)))
    }
  }

  close(): void {
    this.#isClosed = true
  }

  /** Resolves when the workers have reported their jobs to the root. Never rejects: idle slots also end by themselves. */
  async release(sessions: readonly string[]): Promise<void> {
    await Promise.allSettled(sessions.map(async (id) => this.#deps.port().direct?.release(id)))
  }
}

function earlySinkOf(record: JobRecord, run: JobRun): EarlyOutputSink | undefined {
  const { onEarly } = record.job
  if (onEarly === undefined) return undefined
  const pieces: Uint8Array[] = []
  return ({ bytes, isLast }) => {
    pieces.push(bytes)
    if (isLast && record.state === run) onEarly(Buffer.concat(pieces.splice(0)))
  }
}
