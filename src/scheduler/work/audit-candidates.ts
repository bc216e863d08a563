/** Keeps a random sample of finished jobs as candidates for audits. */
import { BoundedMap } from '../../base/bounded-map.ts'
import { sha256 } from '../../wire/core/digest.ts'
import type { VoteWire } from '../../wire/work/journal-records.ts'
import { lendersIn } from '../state/built-by.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { Attempt, Job } from '../state/model.ts'
import { isAudit, voteOfAttempt } from '../state/verification-history.ts'

const CANDIDATES_MAX = 1_000

export interface AuditCandidate {
  readonly job: Job
  readonly vote: VoteWire
  /** Number of aborted audits of this job. */
  readonly tries: number
}

export class AuditCandidates {
  readonly #context: SchedulerContext
  /** Fraction of finished jobs to sample, from 0 (no audits) to 1. */
  readonly share: number
  /** Candidates by action digest, oldest first. */
  readonly #candidates = new BoundedMap<string, AuditCandidate>(CANDIDATES_MAX)

  constructor(context: SchedulerContext, share: number) {
    this.#context = context
    this.share = share
  }

  get size(): number {
    return this.#candidates.size
  }

  newest(count: number): AuditCandidate[] {
    return [...this.#candidates.values()].slice(-count).toReversed()
  }

  finished(job: Job): void {
    if (this.share === 0) return
    const { resolved, credentials, isPrivate } = job
    // Never expose secrets to another node just for an audit.
    if (isPrivate || credentials.length > 0) return
    if (!resolved.sealed || resolved.network || resolved.fetch !== undefined) return
    const attempt = job.attempts.findLast(({ state }) => state === 'done')
    const user = [...job.shownBy].find((step) => step.action === attempt?.action)
    const vote = voteOfAttempt(attempt, user?.outputs)
    if (attempt === undefined || vote === undefined || user === undefined || isAudit(user)) return
    const { audited, agreements } = this.#context.state.comparisons
    // Skip actions that were already audited or verified.
    if (audited.has(vote.action) || agreements.has(vote.action)) return
    if (!isDrawn(attempt, this.share)) return
    this.remember({ job, vote: { ...vote, ...lendersIn(user.builtBy[0]?.lenders) }, tries: 0 })
  }

  remember(candidate: AuditCandidate): void {
    const { action } = candidate.vote
    this.#candidates.setNewest(action, candidate)
  }

  forget({ vote }: AuditCandidate): void {
    this.#candidates.delete(vote.action)
  }
}

/** Samples by a hash that the builder cannot predict, and that is deterministic on replay. */
function isDrawn({ id, endedAtWall }: Attempt, share: number): boolean {
  const lot = Number.parseInt(sha256(`audit ${id} ${endedAtWall ?? 0}`).slice(0, 8), 16)
  return lot < share * 2 ** 32
}
