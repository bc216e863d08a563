/** Lists the blobs that the coordinator wants nodes to keep, most urgent first, possibly with duplicates. */
import { isStepUnfinished, unfinishedStepsOf, type Step } from '../../../scheduler/state/model.ts'
import type { State } from '../../../scheduler/state/state.ts'
import type { Entry } from '../../../wire/core/tree.ts'
import { inputsOf } from '../../../wire/jobs/derivation-inputs.ts'
import { inputEntriesOf, NIX_STORE_BUILDER } from '../../../wire/jobs/derivation.ts'
import { retainedEvents } from './retained-events.ts'

/** Yields what unfinished work needs. A node stops taking jobs rather than evict it. */
export function* neededBlobs(state: State): Generator<Entry> {
  for (const isRunning of [true, false])
    for (const jobs of state.openJobs.values())
      for (const { phase, resolved } of jobs)
        if ((phase === 'leased') === isRunning) yield* inputEntriesOf(resolved)
  // Unlike an output, a source cannot be rebuilt.
  for (const request of state.active)
    for (const { phase, derivation } of unfinishedStepsOf(request))
      if (phase === 'blocked')
        for (const input of inputsOf(derivation)) if (input.kind === 'entry') yield input.entry
  for (const { steps, inParts } of state.active) {
    // The client of an open request downloads its outputs at once.
    const needed =
      inParts?.unfinished.values().flatMap(({ dependencies }) => dependencies) ??
      steps.values().filter(areOutputsNeeded)
    for (const { outputs } of needed) yield* Object.values(outputs ?? {})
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
