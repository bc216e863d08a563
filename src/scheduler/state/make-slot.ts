/**
 * Represents a slot as a job with one hidden step, so that fair shares and priorities apply to the slot but no job
 * count includes it. The job has one attempt, is journaled when granted, and is deleted when it ends.
 */
import assert from 'node:assert/strict'
import { DEFAULT_LIMITS, type Derivation, TRUSTED_BUILDER_TAG } from '../../wire/jobs/derivation.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import { resolveDerivation, slotKindOf } from '../../wire/jobs/derivation-fields.ts'
import type { SlotLeaseTerms } from '../../wire/work/slot-leases.ts'
import { slotTermsAsEnv } from '../../wire/jobs/action.ts'
import { makeJob } from './make-job.ts'
import { makeStep } from './make-request.ts'
import type { Job, Step } from './model.ts'

/** Returns the digest of the kind of slot that the step needs. Like clients and workers, ignores the trusted-builder tag. */
export function slotKindOfStep({ derivation, isIndependent }: Step): Digest | undefined {
  if (!isIndependent) return undefined
  const { needs } = derivation
  if (needs.features.length === 0) return slotKindOf(derivation)
  const features = needs.features.filter((feature) => feature !== `tag:${TRUSTED_BUILDER_TAG}`)
  return slotKindOf({ ...derivation, needs: { ...needs, features } })
}

/** Returns the derivation of a slot for jobs like `like`, with the same requirement and fingerprint. */
export function slotDerivation(like: Step): Derivation {
  const { derivation, session, request } = like
  const shape = slotKindOfStep(like)
  assert(session !== undefined && shape !== undefined, 'only direct jobs get slots')
  const { user, id } = request.wire
  const terms: SlotLeaseTerms = {
    session: session.id,
    shape,
    holder: session.holder,
    user,
    request: id,
  }
  const { PATH } = derivation.env
  return {
    ...derivation,
    name: 'mesh-slot',
    args: [],
    env: { ...(PATH === undefined ? {} : { PATH }), ...slotTermsAsEnv(terms) },
    inputs: {},
    outputs: ['out'],
    run: { ...DEFAULT_LIMITS, cache: false },
  }
}

/** Creates the job that represents a slot. Within a request, slots with a lower `index` are granted first. */
export function makeSlot(
  id: string,
  like: Step,
  index = 0,
  derivation = slotDerivation(like),
): Job {
  const resolved = resolveDerivation(derivation, () => undefined)
  assert(resolved !== undefined, 'a direct job takes no outputs of others')
  const step = makeStep(like.request, derivation, { id, index, isWanted: false })
  const job = makeJob(step, { job: id, key: sha256(id) }, resolved)
  job.slot = { like, running: new Set(), isRecalled: false }
  job.phase = 'waiting'
  job.waiters.add(step)
  step.isIndependent = true
  step.phase = 'open'
  step.job = job
  return job
}
