/** Closes an open request when its client sends the final report or a verdict, or times out. */
import { fallbackTotalOf } from '../../wire/jobs/fallbacks.ts'
import { DeadlineQueue } from '../../base/indexed-heap.ts'
import { formatDuration } from '../../base/units.ts'
import {
  OPEN_REQUEST_IDLE_MS,
  OPEN_REQUEST_ABANDONED_MS,
  type BuildReportRequest,
} from '../../wire/jobs/build-report.ts'
import type { BuildDescription } from '../../wire/jobs/build-details.ts'
import { requestsOfBuild } from '../state/destination.ts'
import type { Event } from '../state/events.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { Request } from '../state/model.ts'
import type { RequestFinisher } from './requests.ts'
import { BuildReportAggregator, withFinalCounts } from './build-report-aggregator.ts'

/** Placeholder for the entry nodes that served a request before a restart, until they have had time to report. */
const UNKNOWN_NODES = ''

interface Activity {
  /** When the client last sent a part or a build report. */
  readonly heardMs: number
  /** Since when the request has had neither a message nor an unfinished job; undefined while it has such a job. */
  idleSinceMs: number | undefined
}

export class OpenRequests {
  readonly #context: SchedulerContext
  readonly #requests: RequestFinisher
  readonly #activities = new WeakMap<Request, Activity>()
  readonly #shares = new WeakMap<Request, BuildReportAggregator>()
  readonly #deadlines = new DeadlineQueue<Request>()

  constructor(context: SchedulerContext, requests: RequestFinisher) {
    this.#context = context
    this.#requests = requests
  }

  get nextDeadlineMs(): number {
    return this.#deadlines.nextMs
  }

  /** Resets each client's timeout after the coordinator restarts. */
  recover(): void {
    for (const request of this.#context.state.active)
      if (request.inParts?.isOpen === true) this.heard(request, UNKNOWN_NODES)
  }

  /** Records that the client sent a part or a report through `node`. */
  heard(request: Request, node: string | undefined): void {
    if (node !== undefined) this.#sharesOf(request).heard(node, this.#context.eventTime.nowMs)
    this.#activities.set(request, {
      heardMs: this.#context.eventTime.nowMs,
      idleSinceMs: undefined,
    })
    this.#context.marks.requests.add(request)
  }

  report(id: string, { report, isLast, share, isInterrupted }: BuildReportRequest): void {
    const request = this.#context.state.requests.get(id)
    if (request?.inParts === undefined) return
    if (!request.inParts.isOpen) {
      // A client that gives up on the mesh cancels its request before the compiles fall back.
      const { build = {}, report: known } = request.inParts
      if (
        report &&
        fallbackTotalOf(report.fallbacks?.counts) > fallbackTotalOf(known?.fallbacks?.counts)
      )
        this.#context.fact({ type: 'added', request: id, part: id, build, report })
      return
    }
    const shares = this.#sharesOf(request)
    if (report !== undefined)
      request.inParts.report = share === undefined ? report : shares.sumWith(share.id, report)
    if (!isLast) return this.heard(request, share?.node)
    if (share !== undefined) shares.left(share.node)
    const active = shares.active(this.#context.eventTime.nowMs)
    // Older entry nodes do not identify themselves, so assume that one of the active nodes sent this report.
    const hasOthers =
      share === undefined
        ? active.filter((node) => node !== UNKNOWN_NODES).length > 1
        : active.length > 0
    if (hasOthers || request.inParts.build !== undefined) return
    if (isInterrupted === true && (request.inParts.report?.counts.failed ?? 0) === 0)
      this.#requests.close(request, 'cancelled')
    else this.#close(request)
  }

  /** Describes the requests of a build, and opens one if it has none. */
  update(event: Extract<Event, { type: 'build' }>): void {
    const { state, eventTime } = this.#context
    const { id, title, user, holder, report } = event
    if (requestsOfBuild(state, event).length === 0 && state.requestOrPart(id) === undefined) {
      const opener = { title, user, ...(holder && { holder }), submittedAtWall: eventTime.wallMs }
      this.#context.fact({ type: 'added', request: id, part: id, build: {}, opener })
      const opened = state.requests.get(id)
      if (opened !== undefined) opened.rootBytesBefore = eventTime.ownBlobBytes
    }
    const requests = requestsOfBuild(state, event)
    const known = requests[0]?.inParts?.build
    const {
      details = known?.details,
      events = known?.events,
      startedAtWall = known?.startedAtWall,
    } = event
    for (const request of requests) {
      const { verdict = request.inParts?.build?.verdict } = event
      this.report(request.wire.id, {
        report: report && withFinalCounts(request, report),
        isLast: false,
      })
      this.#describe(
        request,
        {
          ...(startedAtWall !== undefined && { startedAtWall }),
          ...(details && { details }),
          ...(events && { events }),
          ...(verdict && { verdict }),
        },
        // A client that gives up on the mesh cancels its request, and compiles the rest locally.
        request.inParts?.isOpen === false && report?.unit !== 'action' ? report : undefined,
      )
    }
  }

  #describe(
    request: Request,
    build: BuildDescription,
    report?: BuildReportRequest['report'],
  ): void {
    const {
      wire: { id },
      inParts,
    } = request
    if (inParts === undefined) return
    const durable = (one: BuildDescription | undefined): string =>
      JSON.stringify(
        one && [one.startedAtWall, one.details, one.verdict, one.verdict && one.events],
      )
    if (durable(inParts.build) === durable(build)) inParts.build = build
    else
      this.#context.fact({ type: 'added', request: id, part: id, build, ...(report && { report }) })
    if (build.verdict !== undefined && inParts.isOpen)
      this.#requests.close(request, build.verdict.state)
  }

  #sharesOf(request: Request): BuildReportAggregator {
    const shares = this.#shares.getOrInsertComputed(request, () => new BuildReportAggregator())
    return shares
  }

  /** Updates the timeout of an open request that has changed. */
  look(request: Request): void {
    const activity = this.#activities.get(request)
    if (activity === undefined || request.inParts?.isOpen !== true) {
      this.#deadlines.delete(request)
      return
    }
    if (request.unsettledCount > 0 || request.inParts.build !== undefined) {
      activity.idleSinceMs = undefined
      this.#deadlines.set(request, activity.heardMs + OPEN_REQUEST_ABANDONED_MS)
      return
    }
    activity.idleSinceMs ??= this.#context.eventTime.nowMs
    this.#deadlines.set(request, activity.idleSinceMs + OPEN_REQUEST_IDLE_MS)
  }

  tick(): void {
    for (const request of this.#deadlines.takeDue(this.#context.eventTime.nowMs)) {
      if (request.inParts?.isOpen !== true) continue
      const silence = formatDuration(OPEN_REQUEST_ABANDONED_MS)
      const { build } = request.inParts
      if (build !== undefined) {
        const text = `its client sent nothing for ${silence}`
        this.#describe(request, { verdict: { state: 'failed', text }, ...build })
        continue
      }
      if (request.unsettledCount === 0) {
        this.#close(request)
        continue
      }
      this.#context.notice(request, `its client sent nothing for ${silence}; its jobs were stopped`)
      // Close as `failed` rather than `cancelled`, so that a client that was only suspended can open a new request.
      this.#requests.close(request, 'failed')
    }
  }

  /** Closes the request based on the client's report, since a job that failed here may have succeeded locally. */
  #close(request: Request): void {
    const failedCount = request.inParts?.report?.counts.failed ?? request.failedCount
    this.#requests.close(request, failedCount > 0 ? 'failed' : 'done')
  }
}
