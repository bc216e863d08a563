/** Adds up what lenders have done for the builds of a request. */
import type { RequestLending } from '../../wire/api/utilization.ts'
import type { Attempt } from '../state/model.ts'

/** Returns undefined if no build had a lender. */
export function requestLendingOf(attempts: Iterable<Attempt>): RequestLending | undefined {
  const lenders = new Map<string, RequestLending['lenders'][number]>()
  const stayed = new Map<string, number>()
  const sums = { movedCpuMs: 0, ownCpuMs: 0 }
  let detail: string | undefined
  for (const { measured, usage } of attempts) {
    const report = measured?.lending
    if (report === undefined) continue
    sums.movedCpuMs += report.movedCpuMs
    sums.ownCpuMs += usage?.cpuMs ?? 0
    detail = report.detail ?? detail
    for (const [reason, count] of Object.entries(report.stayed))
      stayed.set(reason, (stayed.get(reason) ?? 0) + count)
    for (const { peerId, name, movedCount, cpuMs } of report.lenders) {
      const sum = lenders.get(peerId) ?? { name, movedCount: 0, cpuMs: 0 }
      lenders.set(peerId, {
        name,
        movedCount: sum.movedCount + movedCount,
        cpuMs: sum.cpuMs + cpuMs,
      })
    }
  }
  // A user can remove these two causes, so they are worth a line even if nothing has moved.
  if (lenders.size === 0 && !stayed.has('native') && !stayed.has('unsupported')) return undefined
  return {
    ...sums,
    lenders: [...lenders.values()].toSorted((a, b) => b.cpuMs - a.cpuMs),
    stayed: Object.fromEntries(stayed),
    ...(detail !== undefined && { detail }),
  }
}
