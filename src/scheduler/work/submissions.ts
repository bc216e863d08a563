/** Accepts requests and their parts, and handles later client actions such as cancel and detach. */
import type { RequestWire } from '../../wire/work/journal-records.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { ProgramSearch } from './program-search.ts'
import type { StepJobLinker } from './steps.ts'
import type { CriticalPaths } from '../queue/critical-path.ts'
import type { RequestFinisher } from './requests.ts'
import type { InputReachability } from '../queue/input-reachability.ts'
import { admissionRefusalOf, type Admitted } from '../state/admission-limits.ts'
import { makeRequest, sessionOf } from '../state/make-request.ts'
import { hostProgramsUsedBy } from '../match/programs.ts'
import { requestForPart, PARTS_MAX } from '../state/destination.ts'
import type { Request } from '../state/model.ts'
import type { OpenRequests } from './open-requests.ts'
import type { Sessions } from './sessions.ts'
import type { GraphAssembler } from './graph-assembler.ts'
import type { FarmMeter } from '../nodes/farm-meter.ts'

interface Deps {
  readonly farmMeter: FarmMeter
  readonly sessions: Sessions
  readonly programSearch: ProgramSearch
  readonly steps: StepJobLinker
  readonly criticalPaths: CriticalPaths
  readonly requests: RequestFinisher
  readonly openRequests: OpenRequests
  readonly reach: InputReachability
  readonly assembler: GraphAssembler
}

export class Submissions {
  readonly #context: SchedulerContext
  readonly #deps: Deps

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  whyFull(admitted: Admitted): string | undefined {
    return admissionRefusalOf(this.#context.state.active, admitted, this.#context.weightMax)
  }

  /** Whether every derivation matches some known node, including its programs and ignoring current load. */
  couldBuild(wire: RequestWire): boolean {
    const request = makeRequest(wire, 0)
    const steps = [...request.steps.values()]
    if (!this.#deps.programSearch.isKnown(hostProgramsUsedBy(steps))) return false
    return steps.every((step) => this.#deps.steps.isPossible([step]))
  }

  submit(wire: RequestWire): void {
    const { state } = this.#context
    if (state.requestOrPart(wire.id) !== undefined) return
    // Drop `audits`: only the coordinator itself may create audit requests.
    const { audits: _audits, partOf, session, sessionJobs, ...asked } = wire
    if (asked.piece !== undefined) {
      const whole = this.#deps.assembler.add(asked, asked.piece)
      // Estimates are cached, which leaves less to do in one turn when the last piece arrives.
      for (const derivation of asked.graph.derivations) state.estimates.of(derivation)
      if (whole !== undefined) this.#begin(whole)
      return
    }
    if (partOf === undefined) {
      this.#accept(asked)
      return
    }
    const to = requestForPart(state, asked, partOf)
    // Only the root grants slots, since workers report them there; any other coordinator ignores the session.
    const part = session === undefined || this.#context.hasParents ? asked : { ...asked, session }
    if (to.kind === 'new') this.#accept({ ...part, id: to.id }, wire.id)
    else if (to.kind === 'open') this.#add(to.request, part, to.graph)
    // Record the part anyway: a client that missed the response will look it up by id.
    else if ((to.request.inParts?.partIds.length ?? 0) < PARTS_MAX)
      this.#context.fact({ type: 'added', request: to.request.wire.id, part: wire.id })
    const request = state.requestOrPart(wire.id)
    const ref = sessionOf(part)
    if (ref !== undefined && request?.inParts?.isOpen === true)
      this.#deps.sessions.open(request, ref, wire.id).jobCount = sessionJobs ?? Infinity
  }

  #accept(wire: RequestWire, part?: string): void {
    this.#context.fact({ type: 'accepted', request: wire, ...(part === undefined ? {} : { part }) })
    const request = this.#context.state.requests.get(wire.id)
    if (request === undefined) return
    if (part !== undefined) this.#deps.openRequests.heard(request, wire.entry.peerId)
    this.#begin(request)
  }

  #begin(request: Request): void {
    request.rootBytesBefore = this.#context.eventTime.ownBlobBytes
    request.farmBefore = this.#deps.farmMeter.read()
    this.#deps.criticalPaths.begun(request)
    this.#deps.programSearch.prepare([...request.steps.values()])
  }

  #add(request: Request, wire: RequestWire, { derivations, wanted }: RequestWire['graph']): void {
    const { id: part, entry, submitted } = wire
    const session = sessionOf(wire)
    const graph = derivations.length === 0 ? {} : { graph: { derivations, wanted } }
    this.#context.fact({
      type: 'added',
      request: request.wire.id,
      part,
      ...graph,
      ...(session && { session }),
      ...(submitted && { submitted }),
    })
    this.#deps.openRequests.heard(request, entry.peerId)
    const steps = derivations.flatMap(({ name }) => request.steps.get(name) ?? [])
    if (steps.length === 0) return
    this.#deps.criticalPaths.added(request, steps)
    this.#deps.programSearch.prepare(steps)
  }

  cancel(id: string, by?: string): void {
    const request = this.#context.state.requests.get(id)
    if (request?.state === 'active') this.#deps.requests.close(request, 'cancelled', by)
  }

  left(id: string): void {
    const request = this.#context.state.requests.get(id)
    if (request?.takesCopy !== true) return
    this.#context.fact({ type: 'left', request: id })
  }

  detachable(id: string, stores?: string[]): void {
    const request = this.#context.state.requests.get(id)
    if (request === undefined || request.detachable) return
    this.#context.fact({ type: 'detachable', request: id, ...(stores && { stores }) })
    // The sources are now on a store node, so more nodes may be able to fetch them.
    this.#deps.reach.refresh()
  }

  /** Starts scheduling new steps once it is known which nodes have the programs that they declare. */
  resume(): void {
    for (const steps of this.#deps.programSearch.takeReady()) this.#deps.steps.openAll(steps)
  }
}
