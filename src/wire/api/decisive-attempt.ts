/** Which attempt of a job tells how it goes, or how it went. */
import type { AttemptState } from './api.ts'

/** The last one, but for those that were stopped because another was first. */
export function decisiveAttempt<A extends { readonly state: AttemptState }>(
  attempts: readonly A[],
): A | undefined {
  return attempts.findLast(({ state }) => state !== 'superseded') ?? attempts.at(-1)
}
