/**
 * Queries store nodes in parallel for which blobs they have, in batches of HAVE_ITEMS_MAX. An unresponsive store is
 * returned as a possible holder, and is not queried again for a while.
 */
import type { Logger } from 'pino'
import { BoundedMap } from '../base/bounded-map.ts'
import { deadline, type Clock } from '../base/clock.ts'
import { MeshError } from '../base/errors.ts'
import { HAVE_ITEMS_MAX } from '../wire/blobs/cas-messages.ts'
import type { Digest } from '../wire/core/digest.ts'
import type { PeerRecord } from '../wire/trust/peer-record.ts'
import { raceWithAbort } from '../base/or-aborted.ts'

/** Maximum number of stores queried per lookup; the rest are returned as possible holders. */
const STORES_ASKED_MAX = 8
const HAVE_MS = 1_000
/** Backoff for a store node that did not respond. */
const SILENT_MS = 30_000
/** Maximum number of store nodes in backoff; the oldest is evicted. */
const SILENT_MAX = 256

interface StoreAskerDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly has: (
    store: PeerRecord,
    digests: readonly Digest[],
    signal: AbortSignal,
  ) => Promise<readonly boolean[]>
}

export class StoreProber {
  readonly #deps: StoreAskerDeps
  readonly #lifetime: AbortSignal
  readonly #silentUntilMs = new BoundedMap<string, number>(SILENT_MAX)
  /** Total number of `have` queries sent. */
  haves = 0

  constructor(deps: StoreAskerDeps, lifetime: AbortSignal) {
    this.#deps = deps
    this.#lifetime = lifetime
  }

  /** Returns, per digest, the stores that have it and those that did not respond. Never rejects. */
  async ask(
    wanted: ReadonlyMap<Digest, { readonly stores: readonly PeerRecord[] }>,
  ): Promise<Map<Digest, { readonly have: PeerRecord[]; readonly perhaps: PeerRecord[] }>> {
    const answers = new Map(
      [...wanted.keys()].map((digest): [Digest, { have: PeerRecord[]; perhaps: PeerRecord[] }] => [
        digest,
        { have: [], perhaps: [] },
      ]),
    )
    const digestsOf = new Map<string, { readonly store: PeerRecord; readonly digests: Digest[] }>()
    for (const [digest, { stores }] of wanted)
      for (const store of stores) {
        const asked = digestsOf.getOrInsertComputed(store.peerId, () => ({ store, digests: [] }))
        asked.digests.push(digest)
      }
    const asking = [...digestsOf.values()].map(async ({ store, digests }, at) => {
      for (let from = 0; from < digests.length; from += HAVE_ITEMS_MAX) {
        const some = digests.slice(from, from + HAVE_ITEMS_MAX)
        const has = at < STORES_ASKED_MAX ? await this.#askOne(store, some) : undefined
        for (const [index, digest] of some.entries()) {
          const answer = answers.get(digest)
          if (has === undefined) answer?.perhaps.push(store)
          else if (has[index] === true) answer?.have.push(store)
        }
      }
    })
    await Promise.all(asking)
    return answers
  }

  async #askOne(
    store: PeerRecord,
    digests: readonly Digest[],
  ): Promise<readonly boolean[] | undefined> {
    const { clock, log, has } = this.#deps
    if ((this.#silentUntilMs.get(store.peerId) ?? 0) > clock.nowMs()) return undefined
    using limit = deadline(
      clock,
      HAVE_MS,
      () => new MeshError('MESH0120', `no answer within ${HAVE_MS} ms`),
      this.#lifetime,
    )
    this.haves += 1
    try {
      return await raceWithAbort(has(store, digests, limit.signal), limit.signal)
    } catch (error) {
      log.debug({ err: error, peer: store.peerId }, 'store did not say what it has')
      this.#silentUntilMs.setNewest(store.peerId, clock.nowMs() + SILENT_MS)
      return undefined
    }
  }
}
