/** Lists the blobs that the coordinator wants nodes to keep, most urgent first, possibly with duplicates. */
import { isStepUnfinished, type Request, type Step } from '../../../scheduler/state/model.ts'
import type { State } from '../../../scheduler/state/state.ts'
import type { Digest } from '../../../wire/core/digest.ts'
import type { Entry } from '../../../wire/core/tree.ts'
import { sourceEntriesOf } from '../../../wire/jobs/source-entries.ts'
import { inputEntriesOf, NIX_STORE_BUILDER } from '../../../wire/jobs/derivation.ts'
import { retainedEvents } from './retained-events.ts'

/** Yields what unfinished work needs. A node stops taking jobs rather than evict it. */
export function* neededBlobs(state: State): Generator<Entry> {
  for (const isRunning of [true, false])
    for (const jobs of state.openJobs.values())
      for (const { phase, resolved } of jobs)
        if ((phase === 'leased') === isRunning) yield* inputEntriesOf(resolved)
  for (const request of state.active) yield* sourcesOf(request)
  for (const { steps, inParts } of state.active) {
    // The client of an open request downloads its outputs at once.
    const needed =
      inParts?.unfinished.values().flatMap(({ dependencies }) => dependencies) ??
      steps.values().filter(areOutputsNeeded)
    for (const { outputs } of needed) yield* Object.values(outputs ?? {})
  }
}

/** The sources found so far in each graph. It may have 250,000 derivations, and grows while its pieces arrive. */
const knownSources = new WeakMap<Request, { readonly entries: Map<Digest, Entry>; count: number }>()

/** Yields a graph's sources even for finished steps, since a lost output is rebuilt from them. */
function* sourcesOf(request: Request): Generator<Entry> {
  for (const { phase, derivation } of request.inParts?.unfinished ?? [])
    if (phase === 'blocked') yield* sourceEntriesOf(derivation)
  const known = knownSources.get(request) ?? { entries: new Map<Digest, Entry>(), count: 0 }
  knownSources.set(request, known)
  yield* known.entries.values()
  let { count } = known
  for (const derivation of request.wire.graph.derivations.slice(count)) {
    const entries = sourceEntriesOf(derivation)
    for (const entry of entries) known.entries.set(entry.digest, entry)
    known.count = ++count
    yield* entries
  }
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
