/** Locates the log of an attempt, and issues the ticket that its node requires to serve it. */
import { MeshError } from '../../../base/errors.ts'
import { attemptsOf, logOf } from '../../../scheduler/explain/views.ts'
import { executingNodeOf, type Step } from '../../../scheduler/state/model.ts'
import { decisiveAttempt } from '../../../wire/api/decisive-attempt.ts'
import type { LogLocation } from '../../../wire/logs/log-messages.ts'

/** Locates a log. `which` is an attempt's id or number, or "0" for the last. Throws MESH0601 if there is none. */
export function locateAttemptLog(
  step: Step,
  which: string,
  mint: (attempt: string) => string,
): LogLocation {
  const attempts = attemptsOf(step)
  const isLast = which === '0'
  const attempt = isLast
    ? decisiveAttempt(attempts)
    : attempts.find((candidate, at) => candidate.id === which || String(at + 1) === which)
  if (attempt === undefined) {
    if (isLast && step.log !== undefined)
      return { attempt: '', peerId: '', ticket: '', blob: step.log, isLive: false }
    throw new MeshError(
      'MESH0601',
      `${step.derivation.name} (${step.id}) has ${attempts.length === 0 ? 'no attempt yet' : `${attempts.length} attempts, not ${which}`}`,
      { hints: [`see why: mesh why ${step.id}`] },
    )
  }
  const isLive = attempt.endedAtWall === undefined
  const blob = logOf(step, attempt)
  const { peerId, name } = executingNodeOf(attempt)
  const at = attempts.indexOf(attempt) + 1
  const tail =
    attempt.state === 'failed' && attempt === attempts.at(-1) ? step.failure?.logTail : undefined
  const error = attempt.error === null ? '' : `, ${attempt.error}`
  return {
    attempt: attempt.id,
    peerId,
    ticket: mint(attempt.id),
    ...(blob === undefined ? {} : { blob }),
    isLive,
    ...(tail === undefined || tail === '' ? {} : { tail }),
    ...(isLive ? {} : { ended: `attempt ${at} on ${name}: ${attempt.state}${error}` }),
  }
}
