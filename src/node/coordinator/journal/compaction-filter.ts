/** Selects the journal records that compaction must keep to restore the same state. */
import { recordsOfDecisions } from '../../../scheduler/state/path-decisions.ts'
import { snapshotRunStatistics } from '../../../scheduler/state/run-statistics.ts'
import type { State } from '../../../scheduler/state/state.ts'
import type { JournalRecord } from '../../../wire/work/journal-records.ts'

/** The scheduler state for compaction. Ids are copied at its start, since later records may still refer to them. */
interface Known extends Pick<State, 'epoch' | 'comparisons' | 'nodeFacts' | 'images'> {
  readonly requests: ReadonlySet<string>
  readonly jobs: ReadonlySet<string>
  readonly attempts: ReadonlySet<string>
}

/** Returns a filter for the journal records written so far. It stays valid while the state changes. */
export function compactionFilterOf(state: State): (fact: JournalRecord) => boolean {
  const { epoch, comparisons, nodeFacts, images } = state
  const known: Known = {
    epoch,
    comparisons,
    nodeFacts,
    images,
    requests: new Set(state.requests.keys()),
    jobs: new Set(state.jobs.keys()),
    attempts: new Set(state.attempts.keys()),
  }
  return (fact) => isNeeded(fact, known)
}

/** Returns the records that restore the state whose own records the filter drops. */
export const snapshotOf = (state: State, atWall: number): JournalRecord[] => [
  ...snapshotRunStatistics(state, atWall),
  ...recordsOfDecisions(state.paths.all(), atWall),
  // These come last, since the record of a drop clears them.
  ...state.privatePaths.records(atWall),
]

/** Returns whether a journal record refers to something that is still in the state. */
function isNeeded(fact: JournalRecord, state: Known): boolean {
  switch (fact.type) {
    case 'epoch':
      return fact.epoch === state.epoch
    case 'accepted':
    case 'announced':
      return state.requests.has(fact.request.id)
    case 'granted':
    case 'raised':
    case 'voted':
      return state.jobs.has(fact.job)
    case 'verified':
      return state.comparisons.agreements.has(fact.action)
    case 'diverged':
      return state.comparisons.divergences.has(fact.job)
    case 'audited':
      return state.comparisons.audited.has(fact.action)
    case 'adopted':
    case 'ended':
      return state.attempts.has(fact.attempt)
    // Compaction writes a new snapshot of the run statistics and of the decisions about Nix store paths.
    case 'learnt':
      return false
    case 'drained':
    case 'undrained':
    case 'slotted':
    case 'unslotted':
    case 'quarantined':
    case 'pardoned':
    case 'killed':
    case 'revoked':
      return state.nodeFacts.needs(fact)
    case 'image-set':
    case 'image-removed':
      return state.images.needs(fact)
    case 'boosted':
    case 'held':
    case 'released':
    case 'cancelled':
    case 'retried':
    case 'sized':
    case 'detachable':
    case 'left':
    case 'bound':
    case 'unbound':
    case 'joined':
    case 'joined-incomplete':
    case 'pinned':
    case 'stored':
    case 'failed':
    case 'rewound':
    case 'reopened':
    case 'distrusted':
    case 'noticed':
    case 'added':
    case 'extended':
    case 'closed':
    // A request id may be reused after eviction; the records of both requests are then kept.
    case 'evicted':
      return state.requests.has(fact.request)
  }
}
