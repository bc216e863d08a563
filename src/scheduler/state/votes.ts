/**
 * The durable record of compared builds: the votes of a job, actions that several nodes agree on, divergences, and
 * audited jobs. Only facts change it, through `State.evolve`.
 */
import { remember } from '../../base/oldest.ts'
import { BUILTIN_FETCH } from '../../wire/jobs/derivation.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { Fact, NodeRef, VoteWire } from '../../wire/work/journal-records.ts'
import type { ActionResult } from '../../wire/jobs/result.ts'
import type { Entry } from '../../wire/core/tree.ts'
import { madeUntilWall } from './built-by.ts'
import {
  runnerOf,
  sameOutputs,
  NOWHERE,
  isLive,
  type Attempt,
  type Job,
  type Step,
} from './model.ts'

/** Divergences that are kept; of more the oldest are forgotten. */
const DIVERGENCES_MAX = 1_000
/** Actions whose agreement is remembered; a forgotten one is compared again when a request asks for that. */
const AGREEMENTS_MAX = 10_000
/** Audited actions that are remembered; a forgotten one may be audited again. */
const AUDITED_MAX = 10_000

type FactOf<T extends Fact['type']> = Extract<Fact, { type: T }>
export type Divergence = FactOf<'diverged'>
export type Audited = FactOf<'audited'>

/**
 * The number of different nodes that are to build the step. A source has the declared digest, whichever node fetches
 * it.
 */
export function votesWantedBy({ derivation }: Step): number {
  return derivation.builder === BUILTIN_FETCH ? 1 : (derivation.run.verify ?? 1)
}

/** Whether it is the owner's own request to build something again. */
export function isAudit({ request }: Step): boolean {
  return request.wire.audits !== undefined
}

/** Whether the job is run for an audit: no other step waits for such a job. */
export function isAuditJob({ waiters }: Job): boolean {
  for (const step of waiters) return isAudit(step)
  return false
}

/** The vote that is not like the first one; undefined while all agree. A failure is not like a success. */
export function dissenterOf(votes: readonly VoteWire[]): VoteWire | undefined {
  const [first] = votes
  return first === undefined ? undefined : votes.find((vote) => !sameVote(first, vote))
}

function sameVote(a: VoteWire, b: VoteWire): boolean {
  if (a.outputs === null || b.outputs === null) return a.outputs === b.outputs
  return sameOutputs(a.outputs, b.outputs)
}

/** Names of the outputs in which the two differ, sorted. */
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

/** The result as a vote of the node that made it. */
export function voteOf({ peerId, name }: NodeRef, result: ActionResult): VoteWire {
  const { attempt, action, builder, userland, outputs, log } = result
  return {
    attempt,
    node: { peerId, name },
    action,
    system: builder.system,
    userland,
    outputs,
    error: null,
    log,
    atWall: madeUntilWall(result),
  }
}

/** A successful attempt with these outputs, as a vote; undefined if there is none. */
export function voteOfAttempt(
  attempt: Attempt | undefined,
  outputs: VoteWire['outputs'] | undefined,
): VoteWire | undefined {
  if (attempt === undefined || outputs === undefined || outputs === null) return undefined
  const { id, action, system, userland, log, endedAtWall } = attempt
  const node = runnerOf(attempt)
  const vote = { attempt: id, node, action, system, userland, outputs, error: null, log }
  return endedAtWall === undefined ? vote : { ...vote, atWall: endedAtWall }
}

/** A node votes once, and so does an attempt. */
export function hasVoted(job: Job, { attempt, node }: Pick<VoteWire, 'attempt' | 'node'>): boolean {
  return job.votes.some((vote) => vote.attempt === attempt || vote.node.peerId === node.peerId)
}

export class Comparisons {
  /** By id of the job that people know; the oldest comes first. */
  readonly divergences = new Map<string, Divergence>()
  /** By action; what was confirmed longest ago comes first. */
  readonly agreements = new Map<Digest, readonly VoteWire[]>()
  /** By action; the oldest comes first. */
  readonly audited = new Map<Digest, Audited>()

  /** Votes that count no more leave their agreements; one alone is none. */
  disown(counts: (vote: VoteWire) => boolean): void {
    for (const [action, votes] of this.agreements) {
      const left = votes.filter(counts)
      if (left.length < 2) this.agreements.delete(action)
      else if (left.length < votes.length) this.agreements.set(action, left)
    }
  }

  evolve(fact: Divergence | Audited | FactOf<'verified'>): void {
    switch (fact.type) {
      case 'diverged':
        remember(this.divergences, fact.job, fact, DIVERGENCES_MAX)
        // A differing vote contradicts earlier agreements.
        for (const { action } of fact.votes) this.agreements.delete(action)
        return
      case 'verified':
        remember(this.agreements, fact.action, fact.votes, AGREEMENTS_MAX)
        return
      case 'audited':
        remember(this.audited, fact.action, fact, AUDITED_MAX)
        return
    }
  }
}

/** Nodes that the job cannot be granted to, whatever room they have. */
export function barredFrom(job: Job): ReadonlySet<string> {
  const { cut, refusedBy } = job
  if (job.votesWanted > 1) return new Set([...cut, ...refusedBy.keys(), ...buildersOf(job)])
  return refusedBy.size === 0 ? cut : new Set([...cut, ...refusedBy.keys()])
}

/** For a job that several nodes are to build: the nodes that have built it or build it. Empty for other jobs. */
export function buildersOf(job: Job): ReadonlySet<string> {
  if (job.votesWanted <= 1) return NOWHERE
  const builders = new Set(job.votes.map(({ node }) => node.peerId))
  for (const attempt of job.attempts) if (isLive(attempt)) builders.add(runnerOf(attempt).peerId)
  return builders
}

/** For a job that several nodes are to build: the system of its first build. */
export function comparedFor({ votesWanted, votes, attempts }: Job): string | undefined {
  return votesWanted <= 1 ? undefined : (votes[0]?.system ?? attempts.find(isLive)?.system)
}

/**
 * For such a job whose recipe depends on the machine: the system of the machine of the first build. Only equal actions
 * can be compared.
 */
export function comparedMachine({
  votesWanted,
  votes,
  attempts,
  resolved,
}: Job): string | undefined {
  if (votesWanted <= 1 || resolved.variants.every(({ machine }) => machine === undefined))
    return undefined
  const [vote] = votes
  const first = attempts.find((attempt) =>
    vote === undefined ? isLive(attempt) : attempt.id === vote.attempt,
  )
  return first === undefined ? undefined : (first.machine ?? first.system)
}
