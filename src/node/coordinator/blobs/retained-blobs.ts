/** Lists the blobs that the coordinator wants nodes to keep, most urgent first, possibly with duplicates. */
import type { Scheduler } from '../../../scheduler/scheduler.ts'
import {
  holdOf,
  isStepUnfinished,
  type Job,
  type Request,
  type Step,
} from '../../../scheduler/state/model.ts'
import type { NodeEntry } from '../../../scheduler/state/node-entry.ts'
import type { State } from '../../../scheduler/state/state.ts'
import type { Digest } from '../../../wire/core/digest.ts'
import type { Entry } from '../../../wire/core/tree.ts'
import { sourceEntriesOf } from '../../../wire/jobs/source-entries.ts'
import { inputEntriesOf, NIX_STORE_BUILDER } from '../../../wire/jobs/derivation.ts'
import { retainedEvents } from './retained-events.ts'
import type { HeldBlobs } from './retainer-sets.ts'

/** `others` are the holders that do not belong to requests. */
export function* heldBlobs(
  scheduler: Scheduler,
  others: Iterable<HeldBlobs>,
): Generator<HeldBlobs> {
  const { state } = scheduler
  const stores = scheduler.stores().map(({ peerId }) => peerId)
  // The index forgets small blobs, and knows nothing after a restart, so the journal says where the sources are.
  for (const request of state.active)
    if (request.inParts === undefined)
      yield ['sources', sourcesOf(request), sourceHoldersOf(request, stores), request.wire.id]
  yield ['downloads', scheduler.downloads.held()]
  const stalled = stalledRequests(scheduler)
  for (const request of state.active)
    if (!stalled.has(request)) yield ['requests', outputsNeededBy(request), [], request.wire.id]
  yield ['requests', inputsNeeded(state, stalled)]
  yield* others
  for (const request of stalled) {
    for (const step of request.steps.values()) if (step.phase === 'done') step.hasGivenWay = true
    yield ['results', outputsNeededBy(request)]
  }
  yield ['results', optionalBlobs(state)]
}

const takesWork = ({ connected, state }: NodeEntry): boolean =>
  connected && (state === 'ready' || state === 'full')

/** A store that is off may have handed the sources to any of the `online` ones. */
function sourceHoldersOf(
  { detachable, sourceStores = [], wire }: Request,
  online: readonly string[],
): readonly string[] {
  if (!detachable) return [wire.entry.peerId, ...sourceStores]
  const known = sourceStores.length > 0 ? sourceStores : [wire.entry.peerId]
  return known.some((peerId) => online.includes(peerId)) ? known : [...known, ...online]
}

/** Returns the requests whose jobs are all on hold, or need a node that is not there. A busy or full node is there. */
function stalledRequests(scheduler: Scheduler): Set<Request> {
  const { state, queues, placementIndex, isRecovering } = scheduler
  const unserved = new Set(
    [...queues.all].filter(
      ({ requirement, cut }) =>
        placementIndex.somePossible(
          requirement,
          1,
          ({ node }) => takesWork(node) && !cut.has(node.peerId),
        ).length === 0,
    ),
  )
  const isStalled = (job: Job): boolean => {
    const jobClass = queues.of(job)
    const isUnserved = !isRecovering && jobClass !== undefined && unserved.has(jobClass)
    return job.phase === 'waiting' && (isUnserved || holdOf(job) !== undefined)
  }
  const [stalled, going] = [new Set<Request>(), new Set<Request>()]
  for (const jobs of state.openJobs.values())
    for (const job of jobs)
      for (const { request } of job.waiters) (isStalled(job) ? stalled : going).add(request)
  return stalled.difference(going)
}

/** Yields all that unfinished work needs. */
export function* neededBlobs(state: State): Generator<Entry> {
  yield* inputsNeeded(state, new Set())
  for (const request of state.active) yield* outputsNeededBy(request)
}

function* inputsNeeded(state: State, stalled: ReadonlySet<Request>): Generator<Entry> {
  for (const jobs of state.openJobs.values())
    for (const { phase, resolved, waiters } of jobs)
      if (phase === 'leased' || waiters.values().some(({ request }) => !stalled.has(request)))
        yield* inputEntriesOf(resolved)
  for (const request of state.active) {
    for (const { derivation } of request.inParts?.unfinished ?? [])
      yield* sourceEntriesOf(derivation)
    yield* sourcesOf(request)
  }
}

function* outputsNeededBy({ steps, inParts }: Request): Generator<Entry> {
  // The client of an open request downloads its outputs at once.
  const needed =
    inParts?.unfinished.values().flatMap(({ dependencies }) => dependencies) ??
    steps.values().filter(areOutputsNeeded)
  for (const { outputs } of needed) yield* Object.values(outputs ?? {})
}

/** The sources found so far in each graph. It may have 250,000 derivations, and grows while its pieces arrive. */
const knownSources = new WeakMap<Request, { readonly entries: Map<Digest, Entry>; count: number }>()

/** Returns a graph's sources even for finished steps, since a lost output is rebuilt from them. */
export function sourcesOf(request: Request): Iterable<Entry> {
  const known = knownSources.getOrInsertComputed(request, () => ({
    entries: new Map<Digest, Entry>(),
    count: 0,
  }))
  for (const derivation of request.wire.graph.derivations.slice(known.count))
    for (const entry of sourceEntriesOf(derivation)) known.entries.set(entry.digest, entry)
  known.count = request.wire.graph.derivations.length
  return known.entries.values()
}

/** A Nix path may be a run-time dependency of any later one. */
const areOutputsNeeded = ({ phase, isWanted, dependents, derivation }: Step): boolean =>
  phase === 'done' &&
  (isWanted || derivation.builder === NIX_STORE_BUILDER || dependents.some(isStepUnfinished))

/** Yields what users may still ask for, and what has no other protection. It gives way to work. */
export function* optionalBlobs(state: State): Generator<Entry> {
  for (const { digest, size } of retainedEvents(state.requests.values()))
    yield { kind: 'dir', digest, size }
  for (const { state: requestState, steps, inParts, wire } of [...state.finished].toReversed())
    if (
      (requestState === 'done' || (requestState === 'failed' && wire.keepGoing)) &&
      inParts === undefined
    )
      for (const { isWanted, outputs, stores } of steps.values())
        if (isWanted && stores.size < 2) yield* Object.values(outputs ?? {})
  for (const { votes } of [...state.comparisons.divergences.values()].toReversed())
    for (const { outputs } of votes) yield* Object.values(outputs ?? {})
}

export const imageEntriesOf = (state: State): Extract<Entry, { kind: 'dir' }>[] =>
  state.images.list().map(({ digest, size }) => ({ kind: 'dir', digest, size }))
