/** What a fact has changed of requests, for all who have to look at that again. */
import type { Fact } from '../../wire/work/journal-records.ts'
import { unfinishedOf, type Job, type Request, type Step } from './model.ts'
import type { State } from './state.ts'

interface Change {
  readonly request?: Request | undefined
  /** Steps that look different. */
  readonly steps: readonly Step[]
  /** Jobs whose waiters, requirement, attempts or votes have changed. */
  readonly jobs: readonly Job[]
}

const NOTHING: Change = { steps: [], jobs: [] }

/** To be called once the fact is applied. O(1), but for facts about a whole request. */
export function changeBy(fact: Fact, state: State): Change {
  switch (fact.type) {
    case 'accepted':
      return { ...NOTHING, request: state.requests.get(fact.request.id) }
    case 'added': {
      const request = state.requests.get(fact.request)
      const steps = fact.graph?.derivations.flatMap(({ name }) => request?.steps.get(name) ?? [])
      return { request, steps: steps ?? [], jobs: [] }
    }
    case 'detachable':
    case 'left':
    case 'noticed':
    case 'stored':
      return { ...NOTHING, request: state.requests.get(fact.request) }
    case 'joined':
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
      // Steps that need the named one change as well.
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

/** Of one step of the request, or of all that are not done. */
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

/** Jobs that stand in a queue, which hangs on the userlands of their requests. */
function queuedJobsOf(request: Request | undefined): Job[] {
  const jobs: Job[] = []
  for (const { phase, job } of request === undefined ? [] : unfinishedOf(request))
    if (phase === 'open' && job?.phase === 'waiting' && job.queue !== undefined) jobs.push(job)
  return jobs
}
