/** Collects what a node needs to recreate a job's environment for `mesh shell`. */
import { MeshError } from '../../../base/errors.ts'
import { executingNodeOf, type Step } from '../../../scheduler/state/model.ts'
import { resolveStep } from '../../../scheduler/state/resolved.ts'
import { attemptsOf } from '../../../scheduler/explain/views.ts'
import { decisiveAttempt } from '../../../wire/api/decisive-attempt.ts'
import { encodeAction, makeAction } from '../../../wire/jobs/action.ts'
import type { SandboxShellTarget } from '../../../wire/api/api.ts'
import { EMPTY_DIGEST } from '../../../wire/core/digest.ts'

/** Describes the `n`-th attempt, or the last for 0. Throws MESH0601, or MESH0604 if the inputs are not built. */
export function describeJobForShell(step: Step, n: number): SandboxShellTarget {
  const { derivation } = step
  const resolved = resolveStep(step)
  if (resolved === undefined)
    throw new MeshError('MESH0604', `${derivation.name} (${step.id}) has inputs that are not built`)
  const attempts = attemptsOf(step)
  const attempt = n > 0 ? attempts[n - 1] : decisiveAttempt(attempts)
  if (n > 0 && attempt === undefined)
    throw new MeshError('MESH0601', `${derivation.name} (${step.id}) has no attempt ${n}`)
  const place = { system: attempt?.system ?? derivation.system, machine: attempt?.machine }
  return {
    job: step.id,
    name: derivation.name,
    // The environment fingerprint does not affect the shell, so it is left empty.
    action: Buffer.from(encodeAction(makeAction(resolved, place, EMPTY_DIGEST))).toString('base64'),
    host: place.system,
    ...(attempt?.state === 'failed' && {
      kept: (attempt === attempts.at(-1) ? step.failure?.kept : null) ?? null,
    }),
    ran:
      attempt === undefined
        ? null
        : {
            node: executingNodeOf(attempt).name,
            label: attempt.label,
            base: attempt.userland?.base ?? null,
          },
  }
}
