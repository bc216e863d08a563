/**
 * Asks the nodes of a subtree which of some blobs they have. The index lacks new announcements, and small blobs inside trees.
 * Each node answers for itself and asks its children.
 *
 * A round costs one call per child. Searches share rounds, and rounds are paced, so the rate of calls is bounded.
 */
import type { Logger } from 'pino'
import { deadline, sleep, type Clock } from '../base/clock.ts'
import { MeshError } from '../base/errors.ts'
import { raceWithAbort } from '../base/or-aborted.ts'
import { withTimeoutFallback } from '../base/timeout-fallback.ts'
import type { Digest } from '../wire/core/digest.ts'
import {
  ANCESTORS_MAX,
  LOCATE_ITEMS_MAX,
  SEARCH_HOLDERS_MAX,
  type BlobHolders,
  type BlobSearch,
} from '../wire/work/work-messages.ts'

/** Timeout at the top of the tree. Each level waits less than its parent, so that partial results arrive in time. */
export const SEARCH_MS = 3_000
const SEARCH_MS_MIN = 500
const LEVEL_MS = 500
/** Minimum interval between rounds. It also bounds the calls that wait for a silent child. */
export const ROUND_INTERVAL_MS_MIN = 50
const CALLS_PER_MS_MAX = 2

export interface SearchedChild {
  readonly peerId: string
  search(search: BlobSearch, signal: AbortSignal): Promise<BlobHolders>
}

interface HolderSearchDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly selfId: string
  /** Never rejects. */
  readonly isHere: (digest: Digest) => boolean | Promise<boolean>
  readonly children: () => readonly SearchedChild[]
  /** Aborts when the node stops. */
  readonly signal: AbortSignal
}

/** The digests of a round, each with the holders that children have named so far. */
type Found = Map<Digest, Set<string>>

interface Round {
  readonly found: Found
  readonly done: Promise<void>
}

export class HolderSearch {
  readonly #deps: HolderSearchDeps
  /** The last round, until it starts. An answer to an earlier question could predate the blob. */
  #unstartedRound: Round | undefined
  #nextRoundAtMs = Number.NEGATIVE_INFINITY

  constructor(deps: HolderSearchDeps) {
    this.#deps = deps
  }

  /** Leaves out the nodes that do not answer in time. Throws only if `signal` aborts. */
  async find(search: BlobSearch, signal: AbortSignal): Promise<BlobHolders> {
    const { clock, selfId, isHere } = this.#deps
    const limitMs = Math.max(SEARCH_MS_MIN, SEARCH_MS - search.depth * LEVEL_MS)
    const round = this.#join(search, limitMs)
    if (round !== undefined)
      await withTimeoutFallback(clock, raceWithAbort(round.done, signal), {
        limitMs,
        late: undefined,
      })
    const own = await Promise.all(search.digests.map(async (digest) => isHere(digest)))
    const holders = search.digests.flatMap((digest, at): BlobHolders['holders'] => {
      const all = [...(own[at] === true ? [selfId] : []), ...(round?.found.get(digest) ?? [])]
      return all.length === 0 ? [] : [[digest, all.slice(0, SEARCH_HOLDERS_MAX)]]
    })
    return { holders }
  }

  /** Returns undefined if there is no child to ask, or if no round with room starts within `limitMs`. */
  #join({ digests, depth }: BlobSearch, limitMs: number): Round | undefined {
    const open = this.#unstartedRound
    if (open !== undefined && open.found.size + digests.length <= LOCATE_ITEMS_MAX) {
      for (const digest of digests) open.found.set(digest, new Set())
      return open
    }
    const nowMs = this.#deps.clock.nowMs()
    const childCount = this.#deps.children().length
    const waitMs = Math.max(0, this.#nextRoundAtMs - nowMs)
    if (childCount === 0 || waitMs >= limitMs) return undefined
    this.#nextRoundAtMs =
      nowMs + waitMs + Math.max(ROUND_INTERVAL_MS_MIN, childCount / CALLS_PER_MS_MAX)
    const found: Found = new Map(digests.map((digest) => [digest, new Set()]))
    const round = { found, done: this.#run(found, { depth, waitMs }) }
    if (waitMs > 0) this.#unstartedRound = round
    return round
  }

  /** Never rejects. */
  async #run(
    found: Found,
    { depth, waitMs }: { readonly depth: number; readonly waitMs: number },
  ): Promise<void> {
    const { clock, log, children, signal } = this.#deps
    if (waitMs > 0) await sleep(clock, waitMs, signal).catch(() => undefined)
    if (this.#unstartedRound?.found === found) this.#unstartedRound = undefined
    const late = (): Error => new MeshError('MESH0120', `no answer within ${SEARCH_MS / 1000} s`)
    using limit = deadline(clock, SEARCH_MS, late, signal)
    const search = { digests: [...found.keys()], depth: Math.min(depth + 1, ANCESTORS_MAX) }
    const asking = children().map(async (child) => {
      try {
        const { holders } = await child.search(search, limit.signal)
        for (const [digest, peerIds] of holders) {
          const known = found.get(digest)
          for (const peerId of peerIds)
            if (known !== undefined && known.size < SEARCH_HOLDERS_MAX) known.add(peerId)
        }
      } catch (error) {
        log.debug({ err: error, peer: child.peerId }, 'node did not say which blobs it has')
      }
    })
    await Promise.all(asking)
  }
}
