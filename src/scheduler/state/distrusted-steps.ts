/** Finds the steps whose results depend on a revoked node, without changing any state. */
import { inputsOf } from '../../wire/jobs/derivation-inputs.ts'
import { withLenders } from '../../wire/jobs/lending.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { BuildProvenance } from '../../wire/work/journal-records.ts'
import { CLOCK_SKEW_MS_MAX } from '../../wire/trust/handshake.ts'
import { blobOf } from '../../wire/core/tree.ts'
import { isAttemptLive, type Request, type Step } from './model.ts'
import { resolvesToJobKey } from './resolved.ts'
import { isAudit } from './verification-history.ts'

export interface RevocationTaint {
  /** Peer id of the revoked node. */
  readonly node: string
  /**
   * `made`: the revoked node built the step, or lent to it. `derived`: the step was built from such outputs, and may change when they
   * are rebuilt. `given`: such an output was submitted as a source of the step or of a dependency, so rebuilding would
   * not help.
   */
  readonly how: 'made' | 'derived' | 'given'
}

/** Returns the steps built by an untrusted node (`counts` returns false), and their dependents in the same graph. */
export function distrustedSteps(
  requests: Iterable<Request>,
  counts: (built: BuildProvenance) => boolean,
): Map<Step, RevocationTaint> {
  const found = new Map<Step, RevocationTaint>()
  for (const { steps } of requests)
    for (const step of steps.values()) {
      if (isAudit(step)) continue
      const maker = step.builtBy.flatMap(withLenders).find((built) => !counts(built))
      if (maker !== undefined && !isAsDeclared(step))
        found.set(step, { node: maker.by, how: 'made' })
      const before = step.replaced.flatMap(withLenders).find((built) => !counts(built))
      if (before === undefined) continue
      for (const dependent of staleDependents(step))
        if (!found.has(dependent)) found.set(dependent, { node: before.by, how: 'derived' })
    }
  const open = [...found.keys()]
  for (let step = open.pop(); step !== undefined; step = open.pop())
    spread({ found, open }, step, step.dependents.filter(hasBegun), 'derived')
  return found
}

export function isBuiltOrRunning({ outputs, phase, job }: Step): boolean {
  return outputs !== undefined || (phase === 'open' && job?.attempts.some(isAttemptLive) === true)
}

/** Adds to `found` the steps of any request that use a tainted output as a source, and their dependents. */
export function spreadTaintViaSources(
  found: Map<Step, RevocationTaint>,
  requests: Iterable<Request>,
): void {
  if (found.size === 0) return
  const takers = takersOf(requests)
  const open = [...found.keys()]
  for (let step = open.pop(); step !== undefined; step = open.pop()) {
    spread({ found, open }, step, step.dependents.filter(hasBegun), 'given')
    for (const entry of Object.values(step.outputs ?? {})) {
      const steps = takers.get(blobOf(entry)?.digest ?? '') ?? []
      if (!steps.some((taker) => isOlder(taker, step)))
        spread({ found, open }, step, steps.filter(isStepNeeded), 'given')
    }
  }
}

/** Whether the source existed before `step` produced the same blob, so the revoked node cannot have forged it. */
function isOlder({ request }: Step, step: Step): boolean {
  const madeWall = step.builtBy[0]?.atWall ?? 0
  return request === step.request || request.wire.submittedAtWall < madeWall - CLOCK_SKEW_MS_MAX
}

/** Propagates the step's taint to `takers`, which use its outputs, and adds new ones to the `open` worklist. */
function spread(
  { found, open }: { readonly found: Map<Step, RevocationTaint>; readonly open: Step[] },
  step: Step,
  takers: readonly Step[],
  how: RevocationTaint['how'],
): void {
  const node = found.get(step)?.node
  if (node === undefined) return
  for (const taker of takers) {
    if (found.has(taker)) continue
    found.set(taker, { node, how })
    open.push(taker)
  }
}

/** Returns the transitive dependents that were built from inputs that have since changed. */
function staleDependents(replaced: Step): Step[] {
  const seen = new Set(replaced.dependents)
  // Set iteration also visits elements added during the loop.
  for (const step of seen) for (const dependent of step.dependents) seen.add(dependent)
  return [...seen].filter(
    (step) =>
      (step.madeAs !== undefined && !resolvesToJobKey(step, step.madeAs)) ||
      (step.phase === 'open' && step.key !== undefined && !resolvesToJobKey(step, step.key)),
  )
}

/** Whether the step has outputs, or has a job for its current inputs. */
const hasBegun = ({ outputs, phase }: Step): boolean => outputs !== undefined || phase === 'open'

/** Whether the request uses the outputs of the step, or will. */
export const isStepNeeded = ({ phase }: Step): boolean =>
  ['blocked', 'open', 'done'].includes(phase)

/** Indexes the steps by the digests of their sources. */
function takersOf(requests: Iterable<Request>): ReadonlyMap<string, readonly Step[]> {
  const takers = new Map<string, Step[]>()
  for (const { steps } of requests)
    for (const step of steps.values())
      for (const input of isAudit(step) ? [] : inputsOf(step.derivation)) {
        const blob = input.kind === 'entry' ? blobOf(input.entry) : undefined
        // An empty file does not spread distrust, since every node can produce it.
        if (blob === undefined || blob.size === 0) continue
        const others = takers.get(blob.digest)
        if (others === undefined) takers.set(blob.digest, [step])
        else others.push(step)
      }
  return takers
}

/** Whether the step is a fetch whose output has the declared digest, and so needs no trust in its builder. */
function isAsDeclared({ derivation: { fetch }, outputs }: Step): boolean {
  if (fetch === undefined || outputs === undefined) return false
  const expected: Digest = fetch.sha256
  return Object.values(outputs).every((entry) => blobOf(entry)?.digest === expected)
}
