/** Recognises the lease of a slot, and derives the leases of its jobs from it. Pure. */
import { derivedId } from '../../base/random.ts'
import { ACTION_INLINE_BYTES_MAX } from '../../wire/jobs/action-limits.ts'
import {
  findSlotTerms,
  encodeAction,
  inputEntriesOfAction,
  makeAction,
  sandboxOfAction,
  type Action,
} from '../../wire/jobs/action.ts'
import { jobKey, type Derivation } from '../../wire/jobs/derivation.ts'
import { resolveDerivation } from '../../wire/jobs/derivation-fields.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import { SlotLeaseTerms } from '../../wire/work/slot-leases.ts'
import { traceparentOf } from '../../wire/core/traceparent.ts'
import { Limits, type Lease } from '../../wire/work/work-messages.ts'
import type { EarlyOutputSink } from '../../wire/jobs/compile-action.ts'
import type { ClientInputs } from '../attempt/inputs.ts'
import type { SandboxRevision } from '../../wire/jobs/sandbox-revision.ts'

export interface IncomingDirectJob {
  readonly derivation: Derivation
  /** Nodes that probably have the inputs. */
  readonly peers: readonly PeerRecord[]
  /** Aborted to remove the job from the queue. */
  readonly dropped: AbortSignal
  /** Aborted to kill the job if it is running. */
  readonly cancelled: AbortSignal
  readonly onEarly?: EarlyOutputSink | undefined
  readonly askClient?: ClientInputs | undefined
  /** Whether the sender withdraws the job from the queue when another worker is idle. */
  readonly staysQueued?: boolean | undefined
}

export interface SlotLease {
  readonly lease: Lease
  readonly terms: SlotLeaseTerms
  readonly fingerprint: Digest
  /** The revision in the slot's own action, which the root also expects in those of its jobs. */
  readonly sandbox: SandboxRevision
}

/** Parses a slot's lease. Returns undefined for an ordinary lease, or a malformed one, whose attempt then fails. */
export function slotLeaseOf(lease: Lease, decode: (lease: Lease) => Action): SlotLease | undefined {
  try {
    const action = decode(lease)
    const { vm, fingerprint } = action
    const json = findSlotTerms(action)
    // A slot has neither a VM nor secrets. If a job with a VM were taken for one, it could escape that VM.
    if (json === undefined || vm !== undefined || lease.credentials !== undefined) return undefined
    const sandbox = sandboxOfAction(action, lease.host ?? action.system)
    return { lease, fingerprint, sandbox, terms: SlotLeaseTerms.parse(JSON.parse(json)) }
  } catch {
    return undefined
  }
}

/** Derives a job's lease from its slot's. Returns undefined if the derivation yields no valid action. */
export function jobLeaseOf(
  { lease, terms, fingerprint, sandbox }: SlotLease,
  { derivation, peers }: IncomingDirectJob,
  attempt: string,
): Lease | undefined {
  const resolved = resolveDerivation(derivation, () => undefined)
  if (resolved === undefined || resolved.fetch !== undefined) return undefined
  const action = makeAction(
    resolved,
    { system: lease.host ?? resolved.system },
    fingerprint,
    sandbox,
  )
  const bytes = bytesOf(action)
  if (bytes === undefined || bytes.byteLength > ACTION_INLINE_BYTES_MAX) return undefined
  const places = [...peers.keys()]
  const { traceparent } = lease
  const { name } = derivation
  const job = derivedId('j', `${terms.request}/${name}`)
  return {
    ...lease,
    attempt,
    job,
    name,
    owners: lease.owners
      ?.filter(({ request }) => request === terms.request)
      .map(({ user, holder, request }) => ({ user, holder, request, job, name })),
    action: bytes,
    jobKey: jobKey(resolved),
    limits: Limits.parse(derivation.run),
    hints: inputEntriesOfAction(action).flatMap((entry): Lease['hints'] =>
      entry.kind === 'symlink' ? [] : [[entry.digest, places]],
    ),
    peers: [...peers],
    urls: [],
    traceparent: traceparent && traceparentOf({ id: terms.request, traceparent }, attempt),
  }
}

function bytesOf(action: Action): Lease['action'] | undefined {
  try {
    return encodeAction(action)
  } catch {
    return undefined
  }
}
