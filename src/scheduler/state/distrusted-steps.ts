/** Which steps have what rests on the word of revoked nodes. Pure; nothing is changed here. */
import { inputsOf } from '../../wire/jobs/derivation-inputs.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { Built } from '../../wire/work/journal-records.ts'
import { SKEW_MS } from '../../wire/trust/greeting.ts'
import { blobOf } from '../../wire/core/tree.ts'
import { isLive, type Request, type Step } from './model.ts'
import { isResolvedTo } from './resolved.ts'
import { isAudit } from './votes.ts'

export interface Finding {
  /** Peer id of the revoked node. */
  readonly node: string
  /**
   * `made`: by the node itself. `derived`: built from its outputs, and possibly different when those are built again.
   * `given`: an output of the node is a source of the step or of one before it; building the step again would change
   * nothing.
   */
  readonly how: 'made' | 'derived' | 'given'
}

/** Made by such a node, or derived from that by way of their own graphs. */
export function distrustedSteps(
  requests: Iterable<Request>,
  counts: (built: Built) => boolean,
): Map<Step, Finding> {
  const found = new Map<Step, Finding>()
  for (const { steps } of requests)
    for (const step of steps.values()) {
      if (isAudit(step)) continue
      const maker = step.builtBy.find((built) => !counts(built))
      if (maker !== undefined && !isAsDeclared(step))
        found.set(step, { node: maker.by, how: 'made' })
      const before = step.replaced.find((built) => !counts(built))
      if (before === undefined) continue
      for (const dependent of staleDependents(step))
        if (!found.has(dependent)) found.set(dependent, { node: before.by, how: 'derived' })
    }
  const open = [...found.keys()]
  for (let step = open.pop(); step !== undefined; step = open.pop())
    spread({ found, open }, step, step.dependents.filter(hasBegun), 'derived')
  return found
}

/** Whether the step has outputs, or an attempt runs for it. A step that only waits has nothing to lose. */
export function isMade({ outputs, phase, job }: Step): boolean {
  return outputs !== undefined || (phase === 'open' && job?.attempts.some(isLive) === true)
}

/** Adds steps of any request with such an output as a source, and steps that were built from those. */
export function addGiven(found: Map<Step, Finding>, requests: Iterable<Request>): void {
  if (found.size === 0) return
  const takers = takersOf(requests)
  const open = [...found.keys()]
  for (let step = open.pop(); step !== undefined; step = open.pop()) {
    spread({ found, open }, step, step.dependents.filter(hasBegun), 'given')
    for (const entry of Object.values(step.outputs ?? {})) {
      const steps = takers.get(blobOf(entry)?.digest ?? '') ?? []
      if (!steps.some((taker) => isOlder(taker, step)))
        spread({ found, open }, step, steps.filter(isNeeded), 'given')
    }
  }
}

/** Whether the source was there before the step gave the same, which is then nothing that its maker made up. */
function isOlder({ request }: Step, step: Step): boolean {
  const madeWall = step.builtBy[0]?.atWall ?? 0
  return request === step.request || request.wire.submittedAtWall < madeWall - SKEW_MS
}

/** `takers` use an output of the step. New ones are added to `open`. */
function spread(
  { found, open }: { readonly found: Map<Step, Finding>; readonly open: Step[] },
  step: Step,
  takers: readonly Step[],
  how: Finding['how'],
): void {
  const node = found.get(step)?.node
  if (node === undefined) return
  for (const taker of takers) {
    if (found.has(taker)) continue
    found.set(taker, { node, how })
    open.push(taker)
  }
}

/** Steps that were built from other outputs than their dependencies have now, at any distance. */
function staleDependents(replaced: Step): Step[] {
  const seen = new Set(replaced.dependents)
  // A set gives also what is added while it is walked through.
  for (const step of seen) for (const dependent of step.dependents) seen.add(dependent)
  return [...seen].filter(
    (step) =>
      (step.madeAs !== undefined && !isResolvedTo(step, step.madeAs)) ||
      (step.phase === 'open' && step.key !== undefined && !isResolvedTo(step, step.key)),
  )
}

/** Whether the step has outputs, or is about to get some from its present inputs. */
const hasBegun = ({ outputs, phase }: Step): boolean => outputs !== undefined || phase === 'open'

/** Whether the request uses the outputs of the step, or will. */
export const isNeeded = ({ phase }: Step): boolean => ['blocked', 'open', 'done'].includes(phase)

/** Steps by the digests of their sources. */
function takersOf(requests: Iterable<Request>): ReadonlyMap<string, readonly Step[]> {
  const takers = new Map<string, Step[]>()
  for (const { steps } of requests)
    for (const step of steps.values())
      for (const input of isAudit(step) ? [] : inputsOf(step.derivation)) {
        const blob = input.kind === 'entry' ? blobOf(input.entry) : undefined
        // An empty file is no evidence: all nodes have it.
        if (blob === undefined || blob.size === 0) continue
        const others = takers.get(blob.digest)
        if (others === undefined) takers.set(blob.digest, [step])
        else others.push(step)
      }
  return takers
}

/** A fetched source has the declared digest, whichever node fetched it. */
function isAsDeclared({ derivation: { fetch }, outputs }: Step): boolean {
  if (fetch === undefined || outputs === undefined) return false
  const expected: Digest = fetch.sha256
  return Object.values(outputs).every((entry) => blobOf(entry)?.digest === expected)
}
