/** API views of reproducibility checks: the compared builds of one job, and all builds that differed. */
import { MeshError } from '../../../base/errors.ts'
import type { EventTime } from '../../../scheduler/state/events.ts'
import { allJobsOfStep, type Step } from '../../../scheduler/state/model.ts'
import type { Scheduler } from '../../../scheduler/scheduler.ts'
import { attemptsOf } from '../../../scheduler/explain/views.ts'
import {
  differingOutputs,
  firstDifferingVote,
  type Divergence,
} from '../../../scheduler/state/verification-history.ts'
import type { VoteWire } from '../../../wire/work/journal-records.ts'
import { DIVERGED_LISTED_MAX, type Audits, type JobDiff } from '../../../wire/jobs/comparisons.ts'
import type { NameResolver } from './name-resolver.ts'

/**
 * Returns the compared builds of a job. Differing builds are remembered after their request is evicted, and are then
 * found only by job id. Throws MESH0601 if the job was built only once, and MESH0602 for an ambiguous id.
 */
export function jobDiff(scheduler: Scheduler, nameResolver: NameResolver, id: string): JobDiff {
  const { divergences } = scheduler.state.comparisons
  const forgotten = scheduler.state.steps.has(id) ? undefined : divergences.get(id)
  if (forgotten !== undefined) return diffOf(forgotten.votes, forgotten, undefined)
  const step = nameResolver.step(id)
  for (const job of allJobsOfStep(step).toReversed()) {
    const divergence = divergences.get(job.id)
    if (divergence !== undefined) return diffOf(divergence.votes, divergence, step)
    if (job.votes.length > 1) return diffOf(job.votes, undefined, step)
  }
  throw new MeshError(
    'MESH0601',
    `there is nothing to compare ${step.derivation.name} (${step.id}) with: ${step.phase === 'done' ? 'one node built it' : 'fewer than two builds of it have ended'}`,
    { hints: ['have it built by two nodes: mesh submit --verify 2'] },
  )
}

function diffOf(
  votes: readonly VoteWire[],
  divergence: Divergence | undefined,
  step: Step | undefined,
): JobDiff {
  const attempts = step === undefined ? [] : attemptsOf(step)
  return {
    v: 1,
    job: step?.id ?? divergence?.job ?? '',
    name: step?.derivation.name ?? divergence?.name ?? '',
    request: step?.request.wire.id ?? divergence?.request ?? '',
    found: divergence?.found ?? null,
    agree: firstDifferingVote(votes) === undefined,
    votes: votes.map(({ attempt, node, outputs, error }) => {
      const at = attempts.findIndex((candidate) => candidate.id === attempt)
      return {
        node: node.name,
        peerId: node.peerId,
        attempt,
        n: at === -1 ? null : at + 1,
        outputs,
        error,
      }
    }),
  }
}

export function auditsView(scheduler: Scheduler, { wallMs }: EventTime): Audits {
  const { audits, state } = scheduler
  const audited = { equal: 0, different: 0, failed: 0 }
  for (const { outcome } of state.comparisons.audited.values()) audited[outcome] += 1
  return {
    v: 1,
    share: audits.share,
    candidates: audits.candidateCount,
    running: [...audits.running].map(({ request, of, name, vote, job }) => ({
      job: of,
      name,
      node: job.attempts.at(-1)?.node.name ?? '',
      builtBy: vote.node.name,
      forMs: Math.max(0, wallMs - request.wire.submittedAtWall),
    })),
    audited,
    diverged: [...state.comparisons.divergences.values()]
      .toReversed()
      .slice(0, DIVERGED_LISTED_MAX)
      .map((divergence) => ({
        job: divergence.job,
        name: divergence.name,
        request: divergence.request,
        found: divergence.found,
        at: new Date(divergence.atWall).toISOString(),
        nodes: divergence.votes.map(({ node }) => node.name),
        outputs: differing(divergence.votes),
      })),
  }
}

function differing(votes: readonly VoteWire[]): string[] {
  const [first] = votes
  const dissenter = firstDifferingVote(votes)
  const [a, b] = [first?.outputs ?? null, dissenter?.outputs ?? null]
  return a === null || b === null ? [] : differingOutputs(a, b)
}
