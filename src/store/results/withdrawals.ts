/**
 * Withdrawals are marks that invalidate results by builder and time. Unlike deletions they are replicated, so they also
 * cover offline replicas and the bucket. Pure.
 */
import * as z from 'zod'
import { sha256 } from '../../wire/core/digest.ts'
import { Invalidation } from '../../wire/jobs/invalidation.ts'
import { text } from '../../wire/core/names.ts'
import type { ActionResult } from '../../wire/jobs/result.ts'
import { WallMs } from '../../wire/trust/certificate.ts'

const WITHDRAWALS_MAX = 128
/** Key of the cache entry that replicates the list of result invalidations. */
export const INVALIDATION_LIST_KEY = sha256('withdrawals')

export const ResultWithdrawal = Invalidation.extend({
  /** The node whose results are invalid; null for all nodes. */
  builder: text(256).nullable(),
  /** Time of the invalidation; results written at or after it stay valid. */
  atWallMs: WallMs,
})
export type ResultWithdrawal = z.infer<typeof ResultWithdrawal>
export const ResultWithdrawals = z.array(ResultWithdrawal).max(WITHDRAWALS_MAX)

export function isResultWithdrawn(
  marks: readonly ResultWithdrawal[],
  { builder, endedAtWallMs, usage }: ActionResult,
  writtenAtWallMs: number,
): boolean {
  return marks.some(
    (mark) =>
      (mark.builder ?? builder.name) === builder.name &&
      writtenAtWallMs < mark.atWallMs &&
      mark.sinceWallMs <= endedAtWallMs &&
      endedAtWallMs - usage.wallMs <= mark.untilWallMs,
  )
}

const covers = (wide: ResultWithdrawal, mark: ResultWithdrawal): boolean =>
  (wide.builder ?? mark.builder) === mark.builder &&
  wide.atWallMs >= mark.atWallMs &&
  wide.sinceWallMs <= mark.sinceWallMs &&
  wide.untilWallMs >= mark.untilWallMs

/** Adds invalidations; returns `known` if it covers them. At the limit, merges two, which only causes cache misses. */
export function mergeWithdrawals(
  known: ResultWithdrawal[],
  more: readonly ResultWithdrawal[],
): ResultWithdrawal[] {
  return more.reduce(
    (marks, mark) => (marks.some((wide) => covers(wide, mark)) ? marks : bounded([...marks, mark])),
    known,
  )
}

/** Over the limit, merges the two nearest marks; preferably of one builder, so that it cannot invalidate others' results. */
function bounded(marks: ResultWithdrawal[]): ResultWithdrawal[] {
  if (marks.length <= WITHDRAWALS_MAX) return marks
  const [most = []] = [...Map.groupBy(marks, ({ builder }) => builder).values()].toSorted(
    (a, b) => b.length - a.length,
  )
  const sorted = (most.length > 1 ? most : marks).toSorted((a, b) => a.sinceWallMs - b.sinceWallMs)
  const gaps = sorted.map(
    ({ untilWallMs }, at) => (sorted[at + 1]?.sinceWallMs ?? Infinity) - untilWallMs,
  )
  const [a, b] = sorted.slice(gaps.indexOf(Math.min(...gaps)))
  if (a === undefined || b === undefined) return marks
  return [joinWithdrawals(a, b), ...marks.filter((mark) => mark !== a && mark !== b)]
}

/** Returns the narrowest mark that covers both. */
export const joinWithdrawals = (a: ResultWithdrawal, b: ResultWithdrawal): ResultWithdrawal => ({
  builder: a.builder === b.builder ? a.builder : null,
  sinceWallMs: Math.min(a.sinceWallMs, b.sinceWallMs),
  untilWallMs: Math.max(a.untilWallMs, b.untilWallMs),
  atWallMs: Math.max(a.atWallMs, b.atWallMs),
})
