/**
 * Durable state of build verification. A vote is one node's result for a job; this module records which results agreed,
 * which diverged, and which were audited.
 */
import { BoundedMap } from '../../base/bounded-map.ts'
import { BUILTIN_FETCH } from '../../wire/jobs/derivation.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { JournalRecord, NodeRef, VoteWire } from '../../wire/work/journal-records.ts'
import { lendersOfResult, type ActionResult } from '../../wire/jobs/result.ts'
import type { Entry } from '../../wire/core/tree.ts'
import { latestBuildTimeWall, lendersIn } from './built-by.ts'
import {
  executingNodeOf,
  sameOutputs,
  NO_PEER_IDS,
  isAttemptLive,
  type Attempt,
  type Job,
  type Step,
} from './model.ts'

const DIVERGENCES_MAX = 1_000
/** Maximum number of actions remembered as verified. An evicted action is verified again on demand. */
const AGREEMENTS_MAX = 10_000
/** Maximum number of stored audits. An evicted action may be audited again. */
const AUDITED_MAX = 10_000

type FactOf<T extends JournalRecord['type']> = Extract<JournalRecord, { type: T }>
export type Divergence = FactOf<'diverged'>
export type AuditedRecord = FactOf<'audited'>

/** Returns how many distinct nodes must build the step. Always 1 for a fetch, whose digest is declared. */
export function votesWantedBy({ derivation }: Step): number {
  return derivation.builder === BUILTIN_FETCH ? 1 : (derivation.run.verify ?? 1)
}

/** Whether the step belongs to an audit: a rebuild that the coordinator started to check a result. */
export function isAudit({ request }: Step): boolean {
  return request.wire.audits !== undefined
}

/** Whether the job belongs to an audit. Audit jobs are never shared, so checking one waiter suffices. */
export function isAuditJob({ waiters }: Job): boolean {
  for (const step of waiters) return isAudit(step)
  return false
}

/** Returns the first vote that differs from `votes[0]`, if any. A failure differs from a success. */
export function firstDifferingVote(votes: readonly VoteWire[]): VoteWire | undefined {
  const [first] = votes
  return first === undefined ? undefined : votes.find((vote) => !sameVote(first, vote))
}

function sameVote(a: VoteWire, b: VoteWire): boolean {
  if (a.outputs === null || b.outputs === null) return a.outputs === b.outputs
  return sameOutputs(a.outputs, b.outputs)
}

export function differingOutputs(
  a: Readonly<Record<string, Entry>>,
  b: Readonly<Record<string, Entry>>,
): string[] {
  const names = new Set([...Object.keys(a), ...Object.keys(b)])
  const only = (from: typeof a, name: string): Record<string, Entry> => {
    const entry = from[name]
    return entry === undefined ? {} : { [name]: entry }
  }
  return [...names].filter((name) => !sameOutputs(only(a, name), only(b, name))).toSorted()
}

export function voteOf({ peerId, name }: NodeRef, result: ActionResult): VoteWire {
  const { attempt, action, builder, userland, outputs, log } = result
  return {
    attempt,
    node: { peerId, name },
    ...lendersIn(lendersOfResult(result)),
    action,
    system: builder.system,
    userland,
    outputs,
    error: null,
    log,
    atWall: latestBuildTimeWall(result),
  }
}

/** Converts a successful attempt and its outputs to a vote; undefined if either is missing. */
export function voteOfAttempt(
  attempt: Attempt | undefined,
  outputs: VoteWire['outputs'] | undefined,
): VoteWire | undefined {
  if (attempt === undefined || outputs === undefined || outputs === null) return undefined
  const { id, action, system, userland, log, endedAtWall } = attempt
  const node = executingNodeOf(attempt)
  const vote = { attempt: id, node, action, system, userland, outputs, error: null, log }
  return endedAtWall === undefined ? vote : { ...vote, atWall: endedAtWall }
}

/** Returns the peer ids of the vote's builder and lenders. */
export const machinesOfVote = ({ node, lenders = [] }: VoteWire): string[] => [
  node.peerId,
  ...lenders,
]

/** Whether a machine of the vote has had a part in an earlier one. */
export function hasVoted(job: Job, vote: VoteWire): boolean {
  const machines = machinesOfVote(vote)
  return job.votes.some(
    (earlier) =>
      earlier.attempt === vote.attempt ||
      machinesOfVote(earlier).some((peerId) => machines.includes(peerId)),
  )
}

export class VerificationHistory {
  /** Divergences by user-visible job id, oldest first. */
  readonly divergences = new BoundedMap<string, Divergence>(DIVERGENCES_MAX)
  /** Matching votes by action digest, least recently confirmed first. */
  readonly agreements = new BoundedMap<Digest, readonly VoteWire[]>(AGREEMENTS_MAX)
  /** Audit records by action digest, oldest first. */
  readonly audited = new BoundedMap<Digest, AuditedRecord>(AUDITED_MAX)

  /** Returns the votes of all nodes known to have produced the cached result. */
  votesFor(result: ActionResult): readonly VoteWire[] {
    const agreed = this.agreements.get(result.action) ?? []
    const outputs = agreed[0]?.outputs
    return outputs && sameOutputs(outputs, result.outputs)
      ? agreed
      : [voteOf(result.builder, result)]
  }

  /** Keeps only the votes that pass the predicate. An action left with fewer than two is no longer verified. */
  disown(counts: (vote: VoteWire) => boolean): void {
    for (const [action, votes] of this.agreements) {
      const left = votes.filter(counts)
      if (left.length < 2) this.agreements.delete(action)
      else if (left.length < votes.length) this.agreements.set(action, left)
    }
  }

  evolve(fact: Divergence | AuditedRecord | FactOf<'verified'>): void {
    switch (fact.type) {
      case 'diverged':
        this.divergences.setNewest(fact.job, fact)
        // A differing result means that the action no longer counts as verified.
        for (const { action } of fact.votes) this.agreements.delete(action)
        return
      case 'verified':
        this.agreements.setNewest(fact.action, fact.votes)
        return
      case 'audited':
        this.audited.setNewest(fact.action, fact)
        return
    }
  }
}

/** Returns the nodes that the job must not be granted to, regardless of free capacity. */
export function barredNodesOf(job: Job): ReadonlySet<string> {
  const { cut, refusedBy } = job
  if (job.votesWanted > 1) return new Set([...cut, ...refusedBy.keys(), ...involvedIn(job)])
  return refusedBy.size === 0 ? cut : new Set([...cut, ...refusedBy.keys()])
}

/** Returns the nodes that have built or are building a job under verification; empty for other jobs. */
export function buildersOf(job: Job): ReadonlySet<string> {
  if (job.votesWanted <= 1) return NO_PEER_IDS
  const builders = new Set(job.votes.map(({ node }) => node.peerId))
  for (const attempt of job.attempts)
    if (isAttemptLive(attempt)) builders.add(executingNodeOf(attempt).peerId)
  return builders
}

/** Like `buildersOf`, but with the lenders of the votes, which cannot verify their own compiles. */
export function involvedIn(job: Job): ReadonlySet<string> {
  if (job.votesWanted <= 1) return NO_PEER_IDS
  return new Set([...buildersOf(job), ...job.votes.flatMap(machinesOfVote)])
}

/** Returns the system of the first build of a job under verification. */
export function verificationSystemOf({ votesWanted, votes, attempts }: Job): string | undefined {
  return votesWanted <= 1 ? undefined : (votes[0]?.system ?? attempts.find(isAttemptLive)?.system)
}

/**
 * Returns the machine type of a verified job's first build, if its recipe varies by machine. Later builds must match
 * it, since only identical actions can be compared.
 */
export function verificationMachineOf({
  votesWanted,
  votes,
  attempts,
  resolved,
}: Job): string | undefined {
  if (votesWanted <= 1 || resolved.variants.every(({ machine }) => machine === undefined))
    return undefined
  const [vote] = votes
  const first = attempts.find((attempt) =>
    vote === undefined ? isAttemptLive(attempt) : attempt.id === vote.attempt,
  )
  return first === undefined ? undefined : (first.machine ?? first.system)
}

/** Failures that the build itself causes. Exceeded limits and missing programs depend on the node instead. */
export const OWN_FAILURES: readonly string[] = ['MESH0401', 'MESH0403', 'MESH0408']
