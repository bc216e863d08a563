/** Determines which request, steps and jobs a journal record has changed. */
import type { JournalRecord } from '../../wire/work/journal-records.ts'
import { unfinishedStepsOf, type Job, type Request, type Step } from './model.ts'
import type { State } from './state.ts'

interface Change {
  readonly request?: Request | undefined
  /** Steps whose visible state has changed. */
  readonly steps: readonly Step[]
  /** Jobs whose waiters, requirement, attempts or votes have changed. */
  readonly jobs: readonly Job[]
}

const NOTHING: Change = { steps: [], jobs: [] }

/** Returns what an already applied record changed. O(1), except for records that affect a whole request. */
export function changeCausedBy(fact: JournalRecord, state: State): Change {
  switch (fact.type) {
    case 'accepted':
    case 'announced':
      return { ...NOTHING, request: state.requests.get(fact.request.id) }
    case 'added': {
      const request = state.requests.get(fact.request)
      const steps = fact.graph?.derivations.flatMap(({ name }) => request?.steps.get(name) ?? [])
      return { request, steps: steps ?? [], jobs: [] }
    }
    case 'extended':
    case 'detachable':
    case 'left':
    case 'noticed':
    case 'stored':
      return { ...NOTHING, request: state.requests.get(fact.request) }
    case 'joined':
    case 'joined-incomplete':
    case 'pinned':
    case 'failed':
    case 'rewound':
    case 'reopened':
    case 'boosted':
    case 'held':
    case 'released':
    case 'sized':
      return changeOf(state.requests.get(fact.request), fact.derivation)
    case 'closed':
    case 'cancelled':
    case 'retried':
      // Dependents of the named step change too.
      return changeOf(state.requests.get(fact.request), undefined)
    case 'distrusted':
      return fact.isRebuilt ? changeOf(state.requests.get(fact.request), undefined) : NOTHING
    case 'bound':
    case 'unbound':
      return { steps: [], jobs: queuedJobsOf(state.requests.get(fact.request)) }
    case 'granted':
    case 'raised':
    case 'voted':
      return changeOfJob(state.jobs.get(fact.job))
    case 'adopted':
    case 'ended':
      return changeOfJob(state.attempts.get(fact.attempt)?.job)
    case 'epoch':
    case 'evicted':
    case 'learnt':
    case 'image-set':
    case 'image-removed':
    case 'verified':
    case 'diverged':
    case 'audited':
    case 'drained':
    case 'undrained':
    case 'slotted':
    case 'unslotted':
    case 'quarantined':
    case 'pardoned':
    case 'killed':
    case 'revoked':
      return NOTHING
  }
}

/** Returns a change covering the named step or, without a name, all steps that are not done. */
function changeOf(request: Request | undefined, derivation: string | undefined): Change {
  if (request === undefined) return NOTHING
  const step = derivation === undefined ? undefined : request.steps.get(derivation)
  if (step !== undefined) return { request, steps: [step], jobs: step.job ? [step.job] : [] }
  const steps = [...request.steps.loaded()].filter(({ phase }) => phase !== 'done')
  return { request, steps, jobs: steps.flatMap(({ job }) => job ?? []) }
}

function changeOfJob(job: Job | undefined): Change {
  return job === undefined ? NOTHING : { steps: [...job.waiters], jobs: [job] }
}

/** Returns the request's queued jobs, whose class depends on its userland bindings. */
function queuedJobsOf(request: Request | undefined): Job[] {
  const jobs: Job[] = []
  for (const { phase, job } of request === undefined ? [] : unfinishedStepsOf(request))
    if (phase === 'open' && job?.phase === 'waiting' && job.queue !== undefined) jobs.push(job)
  return jobs
}
