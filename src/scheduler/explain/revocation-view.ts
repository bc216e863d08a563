/** API views of the work affected by revoking a node. */
import {
  DISTRUSTED_JOBS_MAX,
  DISTRUSTED_REQUESTS_MAX,
  type RevocationAffectedRequest,
  type RevokeResponse,
} from '../../wire/api/members.ts'
import {
  spreadTaintViaSources,
  distrustedSteps,
  isBuiltOrRunning,
} from '../state/distrusted-steps.ts'
import { machinesOfAttempt, type Request, type Step } from '../state/model.ts'
import type { State } from '../state/state.ts'
import { requestState } from './request-view.ts'

/**
 * Returns the requests with results that the node built since `sinceWall`, or that depend on such results. Includes
 * current results, even if the node is not revoked, and results already invalidated by its revocation.
 */
export function requestsTaintedBy(
  { requests }: Pick<State, 'requests'>,
  peerId: string,
  sinceWall: number,
): Pick<RevokeResponse, 'distrusted' | 'more'> {
  const now = distrustedSteps(
    requests.values(),
    ({ by, atWall }) => by !== peerId || atWall < sinceWall,
  )
  spreadTaintViaSources(now, requests.values())
  const isDirect = (step: Step): boolean =>
    now.get(step)?.how === 'made' || (step.distrust?.node === peerId && step.distrust.isDirect)
  const found: { request: Request; steps: Step[] }[] = []
  for (const request of requests.values()) {
    const steps = [...request.steps.values()].filter(
      (step) =>
        step.distrust?.node === peerId ||
        now.get(step)?.how === 'given' ||
        (now.has(step) && isBuiltOrRunning(step)),
    )
    if (steps.length > 0) found.push({ request, steps })
  }
  const distrusted = found
    .toReversed()
    .slice(0, DISTRUSTED_REQUESTS_MAX)
    .map(({ request, steps }): RevocationAffectedRequest => ({
      request: request.wire.id,
      name: request.wire.graph.name,
      user: request.wire.user,
      state: requestState(request),
      jobs: steps
        .toSorted((a, b) => Number(isDirect(b)) - Number(isDirect(a)))
        .slice(0, DISTRUSTED_JOBS_MAX)
        .map((step) => ({ id: step.id, name: step.derivation.name, isDirect: isDirect(step) })),
      jobCount: steps.length,
      isRebuilt: steps.every((step) => !now.has(step) && step.distrust?.isRebuilt === true),
    }))
  return { distrusted, more: found.length - distrusted.length }
}

/** Returns the jobs whose attempts on the node, or with its compiles, were aborted by its revocation. */
export function jobsRestartedByRevocation(
  { attempts }: Pick<State, 'attempts'>,
  peerId: string,
): RevokeResponse['restarted'] {
  const restarted = new Map<string, string>()
  for (const attempt of attempts.values()) {
    if (attempt.cause !== 'revoked' || !machinesOfAttempt(attempt).includes(peerId)) continue
    const [step] = attempt.job.shownBy
    if (step !== undefined) restarted.set(step.id, step.derivation.name)
  }
  return [...restarted].map(([job, name]) => ({ job, name }))
}
