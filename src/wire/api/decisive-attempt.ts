/** Selects the attempt that represents a job's state or outcome. */
import type { AttemptState } from './api.ts'

/** Returns the last attempt that was not superseded by a faster one. */
export function decisiveAttempt<A extends { readonly state: AttemptState }>(
  attempts: readonly A[],
): A | undefined {
  return attempts.findLast(({ state }) => state !== 'superseded') ?? attempts.at(-1)
}
