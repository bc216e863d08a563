/** The event stream of one request for one watcher: the current state, then changes until the request ends. */
import { hash } from 'node:crypto'
import type { Clock } from '../../../base/clock.ts'
import { unfinishedOf, type Request, type Step } from '../../../scheduler/state/model.ts'
import { jobView, outputsOf, requestView } from '../../../scheduler/explain/views.ts'
import type { Event, JobView, RequestView } from '../../../wire/api/api.ts'
import type { Driver } from './driver.ts'
import { readSteps } from '../../../scheduler/state/archive.ts'

/** Changes within this time after a message are told together, each job once. */
const GATHER_MS = 100
/** The counts of a request with several jobs are told at most this often while it goes on. */
const REQUEST_MS = 200

/** How often it is looked at again why jobs wait or are paused, and of how many of each. */
const REASONS_MS = 1_000
const REASONS_MAX = 50

/** The outputs come with `end`. */
const counts = (view: RequestView): RequestView => ({ ...view, outputs: {} })

const fingerprintOf = (view: JobView | RequestView): number =>
  hash('sha1', JSON.stringify(view), 'buffer').readUIntBE(0, 6)

/** Jobs that may change without an event of their own, since it is the nodes that change. */
function restlessOf(request: Request): Step[] {
  const open = [...unfinishedOf(request)].filter(({ phase }) => phase === 'open')
  return ['waiting', 'leased'].flatMap((phase) =>
    open.filter(({ job }) => job?.phase === phase).slice(0, REASONS_MAX),
  )
}

/** Events as they travel: lines of JSON, each of which begins with the type. */
export const linesOf = (events: readonly Event[]): string =>
  events.map((event) => JSON.stringify(event)).join('\n')
export const holdsEnd = (lines: string): boolean =>
  lines.startsWith('{"type":"end",', lines.lastIndexOf('\n') + 1)

/** Events told in one message. */
const TOGETHER_MAX = 256

/** What one watcher has been told of a request. */
class Told {
  readonly #driver: Driver
  readonly #request: Request
  readonly #ownerName: string
  /** The watcher is told of no job. */
  readonly #isBrief: boolean
  readonly #changed = new Set<Step>()
  /** Fingerprints of what was told of each: a watcher of many jobs would otherwise hold them all once more. */
  readonly #jobs = new Map<string, number>()
  #notices = 0
  #reasonsMs = Number.NEGATIVE_INFINITY
  #requestMs = Number.NEGATIVE_INFINITY
  /** The counts were left out of the last news. */
  #areCountsOwed = false
  /** Of the request as it was told last, without the time that it takes. */
  #requestFingerprint: number | undefined

  constructor(
    driver: Driver,
    request: Request,
    { ownerName, isBrief }: { readonly ownerName: string; readonly isBrief: boolean },
  ) {
    this.#driver = driver
    this.#request = request
    this.#ownerName = ownerName
    this.#isBrief = isBrief
    this.mark(readSteps(request))
  }

  mark(steps: Iterable<Step>): void {
    if (!this.#isBrief) for (const step of steps) this.#changed.add(step)
  }

  /** All that has not been told yet; the counts of the request only when they are due. */
  news(hasEnded: boolean): Event[] {
    const request = this.#request
    const moment = this.#driver.moment()
    const at = new Date(moment.wallMs).toISOString()
    const events: Event[] = []
    this.#areCountsOwed =
      !hasEnded && request.steps.size > 1 && moment.nowMs < this.#requestMs + REQUEST_MS
    if (!this.#areCountsOwed) {
      this.#requestMs = moment.nowMs
      const view = counts(requestView(this.#driver.scheduler, request, this.#ownerName, moment))
      const fingerprint = fingerprintOf({ ...view, wallMs: 0 })
      if (hasEnded || fingerprint !== this.#requestFingerprint)
        events.push({ type: 'request', at, request: view })
      this.#requestFingerprint = fingerprint
    }
    if (this.#reasonsMs + REASONS_MS <= moment.nowMs) {
      this.#reasonsMs = moment.nowMs
      if (!this.#isBrief) this.mark(restlessOf(request))
    }
    for (const step of this.#changed) {
      const job = jobView(this.#driver.scheduler, step, moment)
      const fingerprint = fingerprintOf(job)
      // Jobs that look the same as last time are not told again.
      if (this.#jobs.get(step.id) === fingerprint) continue
      this.#jobs.set(step.id, fingerprint)
      events.push({ type: 'job', at, job })
    }
    this.#changed.clear()
    for (const text of request.notices.slice(this.#notices))
      events.push({ type: 'notice', at, text })
    this.#notices = request.notices.length
    if (hasEnded)
      events.push({
        type: 'end',
        at,
        request: {
          ...requestView(this.#driver.scheduler, request, this.#ownerName, moment),
          outputs: outputsOf(request),
        },
      })
    return events
  }

  /** When there may be news although nothing has changed. */
  get dueMs(): number {
    return this.#areCountsOwed ? this.#requestMs + REQUEST_MS : this.#reasonsMs + REASONS_MS
  }
}

export interface FeedDeps {
  readonly driver: Driver
  readonly clock: Clock
  readonly ownerName: string
  /** Resolves when there is time for this watcher; what changes meanwhile is told together. */
  readonly turn: () => Promise<void>
}

/** What changed, gathered; ends after `end`, or when the signal aborts. `isBrief` leaves out the jobs. */
export async function* eventsOf(
  deps: FeedDeps,
  request: Request,
  { signal, isBrief }: { readonly signal: AbortSignal; readonly isBrief: boolean },
): AsyncIterable<readonly Event[]> {
  const { driver, clock, ownerName, turn } = deps
  const told = new Told(driver, request, { ownerName, isBrief })
  let wake: (() => void) | undefined
  let isChanged = true
  let endGathering: (() => void) | undefined
  const onChange = (): void => {
    isChanged = true
    wake?.()
    if (request.state !== 'active' || signal.aborted) endGathering?.()
  }
  using watching = driver.watch(request.wire.id, {
    onStep(step) {
      told.mark([step])
      onChange()
    },
    onRequest: onChange,
  })
  void watching
  signal.addEventListener('abort', onChange, { once: true })
  try {
    while (!signal.aborted) {
      await turn()
      if (signal.aborted) return
      const isLast = request.state !== 'active'
      // A client may rely on the end that it is told.
      if (isLast) await driver.synced()
      isChanged = false
      const news = told.news(isLast)
      const nextAtMs = clock.nowMs() + (isBrief ? REQUEST_MS : GATHER_MS)
      for (let at = 0; at < news.length; at += TOGETHER_MAX) yield news.slice(at, at + TOGETHER_MAX)
      if (isLast) return
      if (!isChanged && !signal.aborted) {
        const { promise, resolve } = Promise.withResolvers<void>()
        wake = resolve
        const timer = clock.setTimer(told.dueMs - clock.nowMs(), resolve)
        await promise
        timer.cancel()
        wake = undefined
      }
      // Changes are gathered for a moment; the end of the request is told at once.
      const gatherMs = nextAtMs - clock.nowMs()
      if (request.state === 'active' && gatherMs > 0)
        await new Promise<void>((resolve) => {
          const timer = clock.setTimer(gatherMs, resolve)
          endGathering = () => {
            timer.cancel()
            resolve()
          }
        })
    }
  } finally {
    signal.removeEventListener('abort', onChange)
  }
}
