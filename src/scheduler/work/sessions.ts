/** The sessions of open requests, with their direct jobs and slots. Volatile: rebuilt from steps and grants. */
import assert from 'node:assert/strict'
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Derivation } from '../../wire/jobs/derivation.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { ReportedDirectJob } from '../state/events.ts'
import { slotDerivation } from '../state/make-slot.ts'
import { DirtyQueue } from '../state/dirty-queue.ts'
import type { Attempt, Job, Request, SessionRef, Step } from '../state/model.ts'

/** Maximum number of jobs of a session that workers report before the client submits them. */
const EARLY_MAX = 4_096

export interface Session extends SessionRef {
  /** Id of the session's first part; undefined after a restart. */
  readonly firstPart: string | undefined
  /** The session's requests; more than one if a request filled up and the client continued in another. */
  readonly requests: Set<Request>
  readonly demands: Map<string, SlotDemand>
  /** Reports that arrived before their job's part or during its cache lookup, by derivation name. */
  readonly early: BoundedMap<
    string,
    { readonly slot: Attempt; readonly reported: ReportedDirectJob }
  >
  /** Number of jobs that the client was waiting for when it last submitted. The root's own count lags behind. */
  jobCount: number
  /** Incremented when the set of workers with slots for this session may have changed. */
  poolsVersion: number
}

/** The direct jobs of one session and request that need the same kind of slot (`shape`), and their slots. */
export interface SlotDemand {
  readonly session: Session
  readonly request: Request
  readonly shape: Digest
  readonly derivation: Derivation
  /** The step most recently allowed to run as a direct job; the template for new slots. */
  like: Step
  /** Jobs that the client may send to a slot and no worker has reported yet, each with when it was allowed; oldest first. */
  readonly cleared: Map<Job, number>
  readonly running: Set<Job>
  /** Jobs being moved to the scheduler's queue, each with the slots that may still run it. */
  readonly fenced: Map<Job, Set<Attempt>>
  /** Slots that are queued and not granted yet. */
  readonly waiting: Set<Job>
  /** Slots that take jobs, each with the time of its grant; the oldest first. */
  readonly serving: Map<Attempt, number>
  /** Slots that are recalled, or whose worker is offline. */
  readonly leaving: Set<Attempt>
  reportedAtMs: number
  /** Until this time, new jobs go through the scheduler's queue instead of slots. */
  durableUntilMs: number
  /** Earliest time at which another slot may be queued. */
  notBeforeMs: number
}

const keyOf = ({ wire }: Request, { id, holder }: SessionRef): string =>
  `${id} ${holder} ${wire.user}`

export const slotsOf = ({ serving, leaving }: SlotDemand): Attempt[] => [
  ...serving.keys(),
  ...leaving,
]

export class Sessions {
  /** Groups of direct jobs whose jobs or slots have changed. */
  readonly marked = new DirtyQueue<SlotDemand>()
  /** The `SlotDemand` that each slot, and each job that its client may start, belongs to. */
  readonly demandOf = new Map<Job, SlotDemand>()
  readonly #all = new Map<string, Session>()
  readonly #byRequest = new Map<Request, Set<Session>>()

  demands(): IteratorObject<SlotDemand> {
    return this.#all.values().flatMap(({ demands }) => demands.values())
  }

  of(request: Request): Iterable<Session> {
    return this.#byRequest.get(request) ?? []
  }

  find(request: Request, ref: SessionRef | undefined): Session | undefined {
    return ref && this.#all.get(keyOf(request, ref))
  }

  open(request: Request, ref: SessionRef, firstPart?: string): Session {
    const session: Session = this.find(request, ref) ?? {
      ...ref,
      firstPart,
      requests: new Set(),
      demands: new Map(),
      early: new BoundedMap(EARLY_MAX),
      jobCount: Number.POSITIVE_INFINITY,
      poolsVersion: 0,
    }
    if (session.requests.has(request)) return session
    session.requests.add(request)
    this.#all.set(keyOf(request, ref), session)
    this.#byRequest.set(request, (this.#byRequest.get(request) ?? new Set<Session>()).add(session))
    return session
  }

  demandFor(step: Step, shape: Digest): SlotDemand {
    const { request, derivation } = step
    assert(step.session !== undefined, 'a direct job has a session')
    const session = this.open(request, step.session)
    const key = `${request.seq} ${shape} ${derivation.needs.features.length}`
    const demand: SlotDemand = session.demands.get(key) ?? {
      session,
      request,
      shape,
      derivation: slotDerivation(step),
      like: step,
      cleared: new Map(),
      running: new Set(),
      fenced: new Map(),
      waiting: new Set(),
      serving: new Map(),
      leaving: new Set(),
      reportedAtMs: 0,
      durableUntilMs: 0,
      notBeforeMs: 0,
    }
    session.demands.set(key, demand)
    return demand
  }

  close(request: Request): SlotDemand[] {
    const closed: SlotDemand[] = []
    for (const session of this.of(request)) {
      session.requests.delete(request)
      if (session.requests.size === 0) this.#all.delete(keyOf(request, session))
      for (const [key, demand] of session.demands)
        if (demand.request === request) {
          session.demands.delete(key)
          closed.push(demand)
        }
    }
    this.#byRequest.delete(request)
    return closed
  }
}
