/**
 * Exports finished requests to a trace collector, as OTLP over HTTP in JSON. It never blocks the caller: spans that the
 * collector does not accept in time are dropped and counted.
 */
import type { Logger } from 'pino'
import { request as send, type Dispatcher } from 'undici'
import * as z from 'zod'
import { sleep, type Clock } from '../../../base/clock.ts'
import { messageOf } from '../../../base/errors.ts'
import { BoundedMap } from '../../../base/bounded-map.ts'
import { collectBytes } from '../../../io/async/collect-bytes.ts'
import { jobView } from '../../../scheduler/explain/views.ts'
import { AUDIT_USER } from '../../../scheduler/plan/audits.ts'
import type { Request } from '../../../scheduler/state/model.ts'
import { openRedirectingAgent } from '../../../io/net/external-http.ts'
import { dependencyMapOf } from '../../../views/dependencies.ts'
import { otlpSpans, type FinishedRequest, type OtlpSpan } from '../../../views/otlp.ts'
import type { SchedulerDriver } from './driver.ts'
import { readSteps } from '../../../scheduler/state/archive.ts'
import { requestView } from '../../../scheduler/explain/request-view.ts'

const PENDING_MAX = 100
const TOLD_MAX = 1_000
/** Maximum number of spans per message; collectors reject messages over a few megabytes. */
const SPANS_MAX = 2_000
const TIMEOUT_MS = 10_000
const PAUSES_MS = [1_000, 5_000, 30_000] as const

/** Maximum size of a collector's response. */
const ANSWER_BYTES_MAX = 64 * 1024

const Answer = z.object({
  message: z.string().default(''),
  /** Details of the spans rejected from an otherwise successful export. */
  partialSuccess: z
    .object({
      rejectedSpans: z.coerce.number().nonnegative().default(0),
      errorMessage: z.string().default(''),
    })
    .default({ rejectedSpans: 0, errorMessage: '' }),
})

export interface TraceExportDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly name: string
  readonly version: string
}

export class TraceExport implements AsyncDisposable {
  readonly #deps: TraceExportDeps
  readonly #url: string
  readonly #pending: FinishedRequest[] = []
  readonly #ending = new AbortController()
  /** Last exported end time of each request, to distinguish a duplicate notification from a reopened request. */
  readonly #told = new BoundedMap<string, number>(TOLD_MAX)
  #sending: Promise<void> | undefined
  readonly counts = { sent: 0, dropped: 0 }

  /** `endpoint` is the OTLP base URL; `/v1/traces` is appended if missing. */
  constructor(deps: TraceExportDeps, endpoint: string) {
    this.#deps = deps
    this.#url = endpoint.endsWith('/v1/traces')
      ? endpoint
      : `${endpoint.replace(/\/+$/, '')}/v1/traces`
  }

  /** Queues the trace of a finished request, unless it is a duplicate. */
  take(
    driver: Pick<SchedulerDriver, 'scheduler' | 'moment'>,
    ended: Request,
    ownerName: string,
  ): void {
    const { id, user, traceparent, graph } = ended.wire
    const { endedAtWall = 0 } = ended
    if (user === AUDIT_USER || this.#told.get(id) === endedAtWall) return
    this.#told.setNewest(id, endedAtWall)
    if (this.#pending.length >= PENDING_MAX) {
      this.#drop(ended.steps.size, 'the collector is too slow')
      return
    }
    const { scheduler } = driver
    const eventTime = driver.moment()
    this.#pending.push({
      request: requestView(scheduler, ended, ownerName, eventTime),
      traceparent,
      jobs: [...readSteps(ended)].map((step) => jobView(scheduler, step, eventTime)),
      needs: dependencyMapOf(graph),
    })
    this.#sending ??= this.#sendAll().finally(() => {
      this.#sending = undefined
    })
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#ending.abort(new Error('the node stops'))
    await this.#sending
  }

  async #sendAll(): Promise<void> {
    const dispatcher = openRedirectingAgent(this.#url, {
      connectMs: TIMEOUT_MS,
      headersTimeout: TIMEOUT_MS,
      bodyTimeout: TIMEOUT_MS,
      connections: 1,
    })
    try {
      for (let next = this.#pending.shift(); next !== undefined; next = this.#pending.shift()) {
        const spans = otlpSpans(next)
        for (let at = 0; at < spans.length; at += SPANS_MAX)
          await this.#send(spans.slice(at, at + SPANS_MAX), dispatcher)
      }
    } finally {
      await dispatcher.destroy()
    }
  }

  async #send(spans: readonly OtlpSpan[], dispatcher: Dispatcher): Promise<void> {
    const { clock, name, version } = this.#deps
    const attribute = (key: string, stringValue: string): object => ({
      key,
      value: { stringValue },
    })
    const resource = [
      attribute('service.name', 'mesh'),
      attribute('service.instance.id', name),
      attribute('service.version', version),
    ]
    const scopeSpans = [{ scope: { name: 'mesh', version }, spans }]
    const body = JSON.stringify({
      resourceSpans: [{ resource: { attributes: resource }, scopeSpans }],
    })
    let problem = ''
    for (const pauseMs of [0, ...PAUSES_MS]) {
      try {
        await sleep(clock, pauseMs, this.#ending.signal)
        const answer = await send(this.#url, {
          method: 'POST',
          dispatcher,
          body,
          signal: this.#ending.signal,
          headers: { 'content-type': 'application/json' },
        })
        const { message, partialSuccess } = await wordsOf(answer.body)
        if (answer.statusCode < 300) {
          const refusedCount = Math.min(spans.length, partialSuccess.rejectedSpans)
          this.counts.sent += spans.length - refusedCount
          if (refusedCount > 0) this.#drop(refusedCount, partialSuccess.errorMessage)
          return
        }
        problem = `it answers ${answer.statusCode}${message && `: ${message}`}`
        // Client errors are permanent, so do not retry.
        if (answer.statusCode < 500 && answer.statusCode !== 429) break
      } catch (error) {
        if (this.#ending.signal.aborted) return
        problem = messageOf(error)
      }
    }
    this.#drop(spans.length, problem)
  }

  #drop(count: number, problem: string): void {
    this.counts.dropped += count
    const { origin } = new URL(this.#url)
    this.#deps.log.warn({ collector: origin, spans: count, problem }, 'a trace was not taken')
  }
}

/** Parses a collector's response, tolerating an empty body or a reverse proxy's HTML page. */
async function wordsOf(body: AsyncIterable<Uint8Array>): Promise<z.infer<typeof Answer>> {
  try {
    const bytes = await collectBytes(body, ANSWER_BYTES_MAX)
    return Answer.parse(JSON.parse(Buffer.from(bytes).toString()))
  } catch {
    return Answer.parse({})
  }
}
