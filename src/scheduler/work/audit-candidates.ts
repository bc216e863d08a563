/** Finished jobs that may be audited: a share of them, chosen by lot. */
import { remember } from '../../base/oldest.ts'
import { sha256 } from '../../wire/core/digest.ts'
import type { VoteWire } from '../../wire/work/journal-records.ts'
import type { Ledger } from '../state/ledger.ts'
import type { Attempt, Job } from '../state/model.ts'
import { isAudit, voteOfAttempt } from '../state/votes.ts'

/** Finished jobs that are remembered to be audited; of more the oldest are not. */
const CANDIDATES_MAX = 1_000

export interface Candidate {
  readonly job: Job
  readonly vote: VoteWire
  /** How often an audit of the job was begun and given up. */
  readonly tries: number
}

export class AuditCandidates {
  readonly #ledger: Ledger
  /** The share of the finished jobs, from 0 to 1; 0 for no audits. */
  readonly share: number
  /** By action; what finished last is last, and comes first. */
  readonly #candidates = new Map<string, Candidate>()

  constructor(ledger: Ledger, share: number) {
    this.#ledger = ledger
    this.share = share
  }

  get size(): number {
    return this.#candidates.size
  }

  /** The last few, the newest first. */
  newest(count: number): Candidate[] {
    return [...this.#candidates.values()].slice(-count).toReversed()
  }

  /** The job has a result that is used. */
  finished(job: Job): void {
    if (this.share === 0) return
    const { resolved, credentials, isPrivate } = job
    // No further node is given a secret for that.
    if (isPrivate || credentials.length > 0) return
    if (!resolved.sealed || resolved.network || resolved.fetch !== undefined) return
    const attempt = job.attempts.findLast(({ state }) => state === 'done')
    const user = [...job.shownBy].find((step) => step.action === attempt?.action)
    const vote = voteOfAttempt(attempt, user?.outputs)
    if (attempt === undefined || vote === undefined || user === undefined || isAudit(user)) return
    const { audited, agreements } = this.#ledger.state.comparisons
    // An action is compared only once.
    if (audited.has(vote.action) || agreements.has(vote.action)) return
    if (!isDrawn(attempt, this.share)) return
    this.remember({ job, vote, tries: 0 })
  }

  remember(candidate: Candidate): void {
    const { action } = candidate.vote
    remember(this.#candidates, action, candidate, CANDIDATES_MAX)
  }

  forget({ vote }: Candidate): void {
    this.#candidates.delete(vote.action)
  }
}

/** Draws by a hash that no builder can know before the end of the attempt, and that is the same in a replay. */
function isDrawn({ id, endedAtWall }: Attempt, share: number): boolean {
  const lot = Number.parseInt(sha256(`audit ${id} ${endedAtWall ?? 0}`).slice(0, 8), 16)
  return lot < share * 2 ** 32
}
