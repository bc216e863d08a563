/**
 * Admission limits on unfinished work, in total and per member, so that one member cannot lock out the others. A
 * request's weight is its memory use on the coordinator, in units of a typical derivation.
 */
import type { BuildReport } from '../../wire/jobs/build-report.ts'
import type { Graph } from '../../wire/jobs/derivation.ts'
import type { Request } from './model.ts'
import { graphMemoryWeight, USUAL_BYTES } from '../../wire/jobs/graph-weight.ts'

type Kept = Pick<Request, 'state' | 'weight'> & { readonly wire: { readonly user: string } }

export const UNFINISHED_REQUESTS_MAX = 10_000
/** Maximum total weight of unfinished requests on a small machine: about 1 GiB of memory. */
export const UNFINISHED_WEIGHT_MAX = 250_000
/** Fraction of each limit that one member may use. */
const MEMBER_SHARE = 1 / 2
/** Fraction of the heap that unfinished requests may use. */
const HEAP_SHARE = 3 / 4

/** Returns the maximum total weight of unfinished requests for a heap of this size. */
export const weightMaxFor = (heapBytes: number): number =>
  Math.max(UNFINISHED_WEIGHT_MAX, Math.floor((HEAP_SHARE * heapBytes) / USUAL_BYTES))

export function reportMemoryWeight(report: BuildReport): number {
  return Math.floor(JSON.stringify(report).length / USUAL_BYTES)
}

/** Returns the member that a user's requests count against, e.g. `ann` for `ann/local`. */
export const memberOfUser = (user: string): string => user.split('/', 1)[0] ?? user

export interface Admitted {
  readonly user: string
  readonly graph: Graph
  /** The announced weight, for the first piece of a graph. */
  readonly weight?: number
}

/** Describes the limit that the new request would exceed, or returns undefined if it fits. O(requests). */
export function admissionRefusalOf(
  requests: Iterable<Kept>,
  { user, graph, weight: added = graphMemoryWeight(graph) }: Admitted,
  weightMax = UNFINISHED_WEIGHT_MAX,
): string | undefined {
  const member = memberOfUser(user)
  const all = { count: 1, weight: added }
  const own = { ...all }
  for (const { state, weight, wire } of requests) {
    if (state !== 'active') continue
    for (const sum of memberOfUser(wire.user) === member ? [all, own] : [all]) {
      sum.count += 1
      sum.weight += weight
    }
  }
  const ownCountMax = UNFINISHED_REQUESTS_MAX * MEMBER_SHARE
  const ownWeightMax = Math.floor(weightMax * MEMBER_SHARE)
  if (own.count > ownCountMax)
    return `${member} has ${ownCountMax} unfinished requests, the most for one member`
  if (own.weight > ownWeightMax)
    return `with this request ${member} would have ${own.weight} unfinished jobs, and one member may have ${ownWeightMax}`
  if (all.count > UNFINISHED_REQUESTS_MAX)
    return `all members together have ${UNFINISHED_REQUESTS_MAX} unfinished requests, the most that are kept`
  if (all.weight > weightMax)
    return `with this request there would be ${all.weight} unfinished jobs of all members, and ${weightMax} are kept`
  return undefined
}
