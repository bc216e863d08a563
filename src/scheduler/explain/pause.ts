/** A node pauses its newest builds when it has more builds than available CPUs. Finished builds wait while the node's store is full. */
import { executingNodeOf, type Attempt } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { AttemptView } from '../../wire/api/api.ts'

/** Returns why the node has paused the attempt, or undefined if it has not. */
export function pauseReasonOf(
  { peerId, policy, attempts }: NodeEntry,
  attempt: Attempt,
): string | undefined {
  if (attempt.waitsFor !== undefined) return `it waits for ${attempt.waitsFor}`
  if (policy === undefined) return undefined
  // Exclude attempts that the node forwarded to its children.
  const building = [...attempts].filter(
    (one) => one.state === 'building' && executingNodeOf(one).peerId === peerId,
  )
  return building.indexOf(attempt) >= policy.cpus ? policy.reason : undefined
}

export const loadView = (attempt: Attempt | undefined): Pick<AttemptView, 'load'> =>
  attempt?.state === 'building' && attempt.load !== undefined ? { load: attempt.load } : {}
