/** A direct job, and the lease of a slot for it. */
import assert from 'node:assert/strict'
import type { OutgoingJob } from '../../../src/jobs/stream/worker-link.ts'
import { SLOT_TERMS_VARIABLE, encodeAction, makeAction } from '../../../src/wire/jobs/action.ts'
import { DEFAULT_LIMITS, jobKey, type Derivation } from '../../../src/wire/jobs/derivation.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { resolveDerivation, slotKindOf } from '../../../src/wire/jobs/derivation-fields.ts'
import type { Lease } from '../../../src/wire/work/work-messages.ts'
import { derivation, LINUX } from '../../scheduler/samples.ts'
import { OWNER } from '../../wire/samples.ts'

export const CALLER = { session: 's-2222222222222222', user: 'ada' }

export function job(
  name: string,
  script = 'echo done >$out',
  more: Partial<Derivation> = {},
): OutgoingJob {
  const made = { ...derivation(name, { args: ['-c', script] }), ...more }
  return {
    ...CALLER,
    derivation: made,
    resolved: resolveDerivation(made, () => undefined) ?? assert.fail(),
  }
}

export function slotLease(attempt: string, isolation: Lease['isolation']): Lease {
  const terms = {
    ...CALLER,
    shape: slotKindOf(job('any').derivation),
    holder: OWNER.peerId,
    request: 'r-222222',
  }
  const { resolved } = job('slot', 'exit 1', {
    env: { [SLOT_TERMS_VARIABLE]: JSON.stringify(terms) },
  })
  return {
    attempt,
    isolation,
    job: 'j-222222',
    name: 'slot',
    jobKey: jobKey(resolved),
    epoch: 1,
    cpus: 1,
    memoryBytes: 0,
    diskBytes: 0,
    hints: [],
    peers: [],
    urls: [],
    action: encodeAction(makeAction(resolved, { system: LINUX }, sha256('userland'))),
    userland: { base: sha256('base'), tools: {} },
    limits: DEFAULT_LIMITS,
  }
}
