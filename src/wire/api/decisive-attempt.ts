/** Selects the attempt that represents a job's state or outcome. */
import type { AttemptState, AttemptView } from './api.ts'

/** Returns the last attempt that was not superseded by a faster one. */
export function decisiveAttempt<A extends { readonly state: AttemptState }>(
  attempts: readonly A[],
): A | undefined {
  return attempts.findLast(({ state }) => state !== 'superseded') ?? attempts.at(-1)
}

/** Returns the attempt whose log goes on after that of attempt `n`, which has ended without deciding the job. */
export function successorOf(attempts: readonly AttemptView[], n: number): AttemptView | undefined {
  const state = attempts.find((one) => one.n === n)?.state ?? 'lost'
  const next = decisiveAttempt(attempts)
  const hasStopped = ['failed', 'lost', 'cancelled', 'superseded'].includes(state)
  return hasStopped && next?.n !== n ? next : undefined
}

/** Says why a log starts over. */
export function restartTextOf(before: AttemptView | undefined, next: AttemptView): string {
  const why = before?.error ?? before?.state ?? 'lost'
  return `the job starts again on ${next.node}; its attempt on ${before?.node ?? 'a worker'} has ended: ${why}`
}
