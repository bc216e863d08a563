/** Constructors for jobs and attempts. */
import type { ResolvedDerivation } from '../../wire/jobs/derivation.ts'
import type { BytesMoved, JournalRecord, PhaseDurations } from '../../wire/work/journal-records.ts'
import { credentialsOf, hasPrivateResult } from './credentials.ts'
import {
  NO_REFUSALS,
  NO_PEER_IDS,
  executingNodeOf,
  allJobsOfStep,
  type Attempt,
  type Job,
  type Step,
} from './model.ts'

/** Initial value shared by all attempts; a report replaces the object instead of mutating it. */
const NO_PHASES: PhaseDurations = Object.freeze({})
export const ZERO_BYTE_COUNTS: BytesMoved = Object.freeze({ peer: 0, mirror: 0, local: 0 })

/** Creates a job for its first waiting step. */
export function makeJob(
  step: Step,
  fact: Pick<Extract<JournalRecord, { type: 'joined' }>, 'job' | 'key'>,
  resolved: ResolvedDerivation,
): Job {
  return {
    id: fact.job,
    key: fact.key,
    resolved,
    rebuild: step.rebuild,
    credentials: credentialsOf(step.derivation),
    isPrivate: hasPrivateResult(step.derivation),
    slot: undefined,
    shape: undefined,
    keepsCached: false,
    waiters: new Set(),
    shownBy: new Set(),
    attempts: [],
    phase: 'lookup',
    infraFailures: 0,
    avoid: step.rebuild ? makersOf(step) : new Set(),
    memoryFloorBytes: 0,
    jobsMax: undefined,
    votesWanted: 1,
    votes: [],
    passedOver: [],
    notBeforeMs: 0,
    waitingSinceMs: 0,
    queue: undefined,
    charge: undefined,
    cut: NO_PEER_IDS,
    refusedBy: NO_REFUSALS,
  }
}

export function makeAttempt(
  job: Job,
  fact: Extract<JournalRecord, { type: 'granted' }>,
  factSeq: number,
): Attempt {
  return {
    id: fact.attempt,
    job,
    n: job.attempts.length + 1,
    inSlot: fact.inSlot,
    node: fact.node,
    runner: undefined,
    boot: fact.boot,
    system: fact.system,
    machine: fact.machine,
    isolation: fact.isolation,
    kernel: fact.kernel,
    label: fact.label,
    action: fact.action,
    userland: fact.userland,
    cpus: fact.cpus,
    memoryBytes: fact.memoryBytes,
    diskBytes: fact.diskBytes,
    startedAtWall: fact.atWall,
    state: 'leased',
    phases: NO_PHASES,
    waitsFor: undefined,
    fetched: undefined,
    load: undefined,
    usage: null,
    measured: undefined,
    bytes: ZERO_BYTE_COUNTS,
    error: null,
    cause: undefined,
    log: null,
    exitCode: null,
    endedAtWall: undefined,
    allotted: fact.cpus,
    allottedAtMs: Number.NEGATIVE_INFINITY,
    factSeq,
    leaseUntilMs: Number.POSITIVE_INFINITY,
    confirmed: false,
    sentSeq: 0,
    waitedIn: undefined,
    unsent: undefined,
    expected: undefined,
    urls: undefined,
    isAway: false,
    missing: undefined,
  }
}

/** Returns the nodes that built the step before. A rebuild avoids them, as their outputs were lost or distrusted. */
function makersOf(step: Step): Set<string> {
  const attempts = allJobsOfStep(step).flatMap((run) => run.attempts)
  return new Set(
    attempts.flatMap((each) => (each.state === 'done' ? [executingNodeOf(each).peerId] : [])),
  )
}
