/**
 * Gossips CA-signed statements between connected nodes. New statements are pushed immediately. Each child also compares
 * fingerprints with its parent on connect and every minute, and does a full sync if they differ.
 */
import type { Logger } from 'pino'
import { deadline, type Clock } from '../../base/clock.ts'
import { MeshError, messageOf } from '../../base/errors.ts'
import type { TrustState } from '../../wire/trust/trust-state.ts'
import { CA_STATEMENT_BATCH_MAX, CA_STATEMENTS_MAX } from '../../wire/trust/trust-fact.ts'
import { isSameSet } from '../../wire/core/set-digest.ts'
import { TrustSyncResponse, type NodeRpcCall } from '../../wire/work/work-messages.ts'
import type { PeerLink } from '../links/peer-link.ts'

const TELL_MS = 15_000
const COMPARE_MS = 60_000

type Bytes = Uint8Array<ArrayBuffer>

export interface TrustGossipDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly trustState: TrustState
  /** Applies CA-signed statements. Resolves after trying to persist them, which must happen before they are forwarded. */
  readonly take: (facts: readonly Bytes[]) => Promise<void>
}

export class TrustGossip {
  readonly #deps: TrustGossipDeps
  readonly #links = new Set<PeerLink>()
  readonly #parents = new Set<PeerLink>()
  #comparedMs = Number.NEGATIVE_INFINITY

  constructor(deps: TrustGossipDeps) {
    this.#deps = deps
  }

  add(link: PeerLink, options: { readonly isParent: boolean }): void {
    this.#links.add(link)
    if (options.isParent) {
      this.#parents.add(link)
      void this.#compare(link)
    }
    void link.closed.then(() => {
      this.#links.delete(link)
      this.#parents.delete(link)
    })
  }

  beat(): void {
    const nowMs = this.#deps.clock.nowMs()
    if (nowMs - this.#comparedMs < COMPARE_MS) return
    this.#comparedMs = nowMs
    for (const link of this.#parents) void this.#compare(link)
  }

  /** Sends statements to all neighbours. A neighbour that already has them does not forward them. */
  tell(facts: readonly Bytes[]): void {
    for (const link of this.#links) void this.#tell(link, facts)
  }

  async answer({
    known,
    facts,
    from,
  }: Extract<NodeRpcCall, { method: 'trust' }>): Promise<TrustSyncResponse> {
    const { trustState, take } = this.#deps
    await take(facts)
    const own = trustState.fingerprint
    const told = isSameSet(known, own)
      ? []
      : trustState.facts.slice(from, from + CA_STATEMENT_BATCH_MAX)
    return { known: own, facts: told }
  }

  async #compare(link: PeerLink): Promise<void> {
    const { trustState } = this.#deps
    for (let from = 0; from <= CA_STATEMENTS_MAX; from += CA_STATEMENT_BATCH_MAX) {
      const theirs = await this.#ask(link, [], from)
      if (theirs === undefined || isSameSet(theirs.known, trustState.fingerprint)) return
      if (theirs.facts.length < CA_STATEMENT_BATCH_MAX) break
    }
    await this.#tell(link, trustState.facts)
  }

  async #tell(link: PeerLink, facts: readonly Bytes[]): Promise<void> {
    for (let at = 0; at < facts.length; at += CA_STATEMENT_BATCH_MAX)
      if ((await this.#ask(link, facts.slice(at, at + CA_STATEMENT_BATCH_MAX))) === undefined)
        return
  }

  /** Exchanges CA statements with a peer. Returns undefined on failure, which the next periodic sync repairs. */
  async #ask(
    link: PeerLink,
    facts: readonly Bytes[],
    from = 0,
  ): Promise<TrustSyncResponse | undefined> {
    const { clock, log, trustState, take } = this.#deps
    using limit = deadline(clock, TELL_MS, () => new MeshError('MESH0120', 'no answer in time'))
    try {
      const call: NodeRpcCall = {
        method: 'trust',
        known: trustState.fingerprint,
        facts: [...facts],
        from,
      }
      const answer = await link.call(call, TrustSyncResponse, { signal: limit.signal })
      await take(answer.facts)
      return answer
    } catch (error) {
      log.debug({ peer: link.peerId, reason: messageOf(error) }, 'neighbour was not told')
      return undefined
    }
  }
}
