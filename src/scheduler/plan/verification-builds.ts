/** Starts a job's verification builds while its first build is still running, on nodes that no waiting job needs. */
import type { Environment } from '../../wire/jobs/environment.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { BuilderAvailability } from '../queue/builders.ts'
import type { Matcher } from './matcher.ts'
import type { JobClassQueues } from '../queue/queue.ts'
import type { LeaseGranter } from '../work/grants.ts'
import type { NodePlacementIndex } from '../nodes/node-placement-index.ts'
import type { InputReachability } from '../queue/input-reachability.ts'
import { canStart, environmentFor } from '../match/match.ts'
import type { Job } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import { bestRelayOfferFor } from '../nodes/offers.ts'
import { acceptsLeases, requiredResourcesOf, type IndexedNode } from '../nodes/kinds.ts'
import { barredNodesOf, buildersOf } from '../state/verification-history.ts'

/** Interval between checks of running jobs that need more verification builds. */
const LOOK_MS = 1_000
/** Maximum number of jobs checked per interval. */
const LOOKED_AT_MAX = 16
/** Maximum number of nodes tried per build; a candidate may be unable to fetch an input. */
const TRIES_MAX = 4

interface Place {
  readonly node: NodeEntry
  readonly environment: Environment
}

interface Deps {
  readonly builders: BuilderAvailability
  readonly matcher: Matcher
  readonly queues: JobClassQueues
  readonly grants: LeaseGranter
  readonly placementIndex: NodePlacementIndex
  readonly reach: InputReachability
}

export class VerificationBuilds {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  /** Running jobs that need more verification builds. */
  readonly #eager = new Set<Job>()
  #lookAtMs = 0

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  get nextDeadlineMs(): number {
    const { marks, eventTime } = this.#context
    if (marks.compared.size > 0) return eventTime.nowMs
    return this.#eager.size === 0 ? Number.POSITIVE_INFINITY : this.#lookAtMs
  }

  plan(): void {
    const { marks, eventTime } = this.#context
    const { matcher, queues, grants } = this.#deps
    for (const job of marks.compared) {
      marks.compared.delete(job)
      this.#eager.add(job)
      this.#lookAtMs = 0
    }
    if (this.#eager.size === 0 || eventTime.nowMs < this.#lookAtMs) return
    for (const job of [...this.#eager].slice(0, LOOKED_AT_MAX)) {
      // A checked job goes to the end, so that the others are checked next time.
      this.#eager.delete(job)
      if (job.phase !== 'leased' || job.waiters.size === 0 || job.votesWanted <= 1) continue
      while (buildersOf(job).size < job.votesWanted) {
        matcher.settle()
        const place = this.#choose(job)
        if (place === undefined) break
        grants.grant(job, place.node, queues.requirementOf(job), place.environment)
      }
      if (buildersOf(job).size < job.votesWanted) this.#eager.add(job)
      else this.#eager.delete(job)
    }
    matcher.settle()
    this.#lookAtMs = eventTime.nowMs + LOOK_MS
  }

  /** Chooses a free node for the job: the fastest, then the least loaded. */
  #choose(job: Job): Place | undefined {
    const { placementIndex, queues, reach } = this.#deps
    const requirement = queues.requirementOf(job)
    const barred = barredNodesOf(job)
    const excluded = new Set([...barred, ...this.#deps.builders.avoidedBy(job)])
    const isOther = ({ node }: IndexedNode): boolean =>
      !excluded.has(node.peerId) && acceptsLeases(node)
    if (placementIndex.somePossible(requirement, 1, isOther).length === 0)
      for (const peerId of excluded) if (!barred.has(peerId)) excluded.delete(peerId)
    for (let tries = 0; tries < TRIES_MAX; tries += 1) {
      const place = this.#best(job, excluded)
      if (place === undefined) return undefined
      const { node, environment } = place
      // The index may be stale, so recheck the node.
      const isFree = node.bundle !== undefined || canStart(requirement, node)
      if (!isFree) placementIndex.update(node)
      else if (reach.obstacle(job, node, environment) === undefined) return place
      excluded.add(node.peerId)
    }
    return undefined
  }

  #best(job: Job, excluded: ReadonlySet<string>): Place | undefined {
    const { placementIndex, queues } = this.#deps
    const requirement = queues.requirementOf(job)
    const accepts = ({ node }: IndexedNode): boolean => !excluded.has(node.peerId)
    let best: { readonly indexedNode: IndexedNode; readonly share: number } | undefined
    for (const kind of placementIndex.kindsFor(requirement)) {
      const found = kind.capacityIndex.best(requiredResourcesOf(requirement), accepts)
      if (found === undefined || queues.wants(found.member)) continue
      const isFaster = best === undefined || kind.speed > best.indexedNode.kind.speed
      const isEqual = best !== undefined && kind.speed === best.indexedNode.kind.speed
      if (isFaster || (isEqual && best !== undefined && found.share > best.share))
        best = { indexedNode: found.member, share: found.share }
    }
    const environment =
      best === undefined ? undefined : environmentFor(requirement, best.indexedNode.node)
    if (best !== undefined && environment !== undefined)
      return { node: best.indexedNode.node, environment }
    for (const indexedNode of placementIndex.bundles) {
      if (!accepts(indexedNode) || !acceptsLeases(indexedNode.node)) continue
      const offer = bestRelayOfferFor(requirement, indexedNode, 'now')
      if (offer !== undefined) return { node: indexedNode.node, environment: offer.environment }
    }
    return undefined
  }
}
