/** Finished requests, and which of them to evict: the oldest of the member or token that has the most. */
import { TOKEN_USER } from '../../wire/jobs/build-details.ts'
import { memberOfUser } from './admission-limits.ts'
import type { Request } from './model.ts'

export interface HistoryLimits {
  readonly countOfOwnerMax: number
  readonly countMax: number
  /** Weight is a measure of memory use. */
  readonly weightMax: number
}

export const FINISHED_STEPS_MAX = 10_000

export type HistoryKind = 'whole' | 'large' | 'inParts'

/** A request is large if it alone would fill the history of whole ones, and so be evicted by the next of them. */
export function historyKindOf({ inParts, weight }: Request): HistoryKind {
  if (inParts !== undefined) return 'inParts'
  return weight > FINISHED_STEPS_MAX ? 'large' : 'whole'
}

/** Requests in order of completion, divided among owners. */
class Share {
  readonly requests = new Set<Request>()
  readonly children = new Map<string, Share>()
  weight = 0

  add(request: Request, [name, ...below]: readonly string[]): void {
    this.requests.add(request)
    this.weight += request.weight
    if (name === undefined) return
    const child = this.children.getOrInsertComputed(name, () => new Share())
    child.add(request, below)
  }

  delete(request: Request, [name = '', ...below]: readonly string[]): void {
    if (!this.requests.delete(request)) return
    this.weight -= request.weight
    const child = this.children.get(name)
    child?.delete(request, below)
    if (child?.requests.size === 0) this.children.delete(name)
  }

  /** Returns the oldest request of the largest owner. O(owners). */
  oldestOfLargest(sizeOf: (share: Share) => number): Request | undefined {
    if (this.children.size === 0) return this.requests.values().next().value
    return this.children
      .values()
      .reduce((a, b) => (sizeOf(b) > sizeOf(a) ? b : a))
      .oldestOfLargest(sizeOf)
  }
}

/** Any member can create tokens, so together they count as one member. */
const ownerPathOf = ({ wire: { user } }: Request): string[] =>
  TOKEN_USER.test(user) ? ['token:', memberOfUser(user)] : [memberOfUser(user), user]

export class RequestHistory {
  readonly #all = new Share()

  get weight(): number {
    return this.#all.weight
  }

  add(request: Request): void {
    this.#all.add(request, ownerPathOf(request))
  }

  delete(request: Request): void {
    this.#all.delete(request, ownerPathOf(request))
  }

  /** Returns the next request to evict after `last` has finished. `last` itself stays, even if it exceeds a limit. */
  nextToEvict(
    last: Request,
    { countOfOwnerMax, countMax, weightMax }: HistoryLimits,
  ): Request | undefined {
    const all = this.#all
    const own = ownerPathOf(last).reduce((share, name) => share.children.get(name) ?? share, all)
    const countOf = ({ requests }: Share): number => requests.size - Number(requests.has(last))
    if (own.requests.size > countOfOwnerMax) return own.oldestOfLargest(countOf)
    if (all.requests.size > countMax) return all.oldestOfLargest(countOf)
    if (all.weight <= weightMax) return undefined
    const heaviest = all.oldestOfLargest(({ weight }) => weight)
    if (heaviest !== last) return heaviest
    // Others do not pay for one huge request, as long as they fit without it.
    const weightOf = ({ weight, requests }: Share): number =>
      weight - (requests.has(last) ? last.weight : 0)
    return weightOf(all) > weightMax ? all.oldestOfLargest(weightOf) : undefined
  }
}
