/**
 * Executes the scheduler's blob effects: replicates outputs to a store node, and checks that the supposed holders of an
 * input have it. Each effect ends in an event, whether it succeeds or fails.
 */
import type { Logger } from 'pino'
import { deadline, type Clock } from '../../../base/clock.ts'
import { MeshError, messageOf } from '../../../base/errors.ts'
import { mapLimited } from '../../../io/async/map-limited.ts'
import type { Answers, Ask, Copy, Event } from '../../../scheduler/state/events.ts'
import type { Digest } from '../../../wire/digest.ts'
import type { PeerRecord } from '../../../wire/peer-record.ts'
import { blobOf, type Entry } from '../../../wire/tree.ts'
import { CHECK_ENTRIES_MAX, type Checked } from '../../../wire/work-messages.ts'
import { transferMs } from '../../blobs/transfer-limit.ts'
import { carry, type CallCarrier } from './carry.ts'

/** A copy that takes longer is given up, and begun anew: what has come is there already. */
const COPY_MS = 600_000
/** Nodes hash what they are asked about. One that takes longer has not answered. */
const CHECK_MS = 60_000
const CHECKS_AT_ONCE = 8
const NONE: ReadonlySet<Digest> = new Set()

export interface ReplicatorDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly apply: (event: Event) => void
  /** The record of a peer that is connected, or of this node. */
  readonly recordOf: (peerId: string) => PeerRecord | undefined
  readonly providersOf: (digest: Digest) => readonly string[]
  /** The peer has the entry now. */
  readonly onCopied: (entry: Entry, peerId: string) => void
  /** False if outputs that the bucket did not give are rebuilt at once: their holders may have been thrown away. */
  readonly awaitsOffline?: () => boolean
  readonly carry: CallCarrier
  readonly check: (
    peerId: string,
    entries: readonly Entry[],
    signal: AbortSignal,
  ) => Promise<Checked>
}

export class Replicator implements Disposable {
  readonly #deps: ReplicatorDeps
  readonly #lifetime = new AbortController()

  constructor(deps: ReplicatorDeps) {
    this.#deps = deps
  }

  copy(copy: Copy): void {
    void this.#copy(copy).then(async (message) => {
      const lost = message === undefined || !copy.isAwaited ? NONE : await this.#lostOf(copy)
      if (this.#lifetime.signal.aborted) return
      const { id, entries, to } = copy
      if (message === undefined) for (const entry of entries) this.#deps.onCopied(entry, to)
      this.#deps.apply({
        type: 'copied',
        copy: id,
        ok: message === undefined,
        message: (message ?? '').slice(0, 1024).toWellFormed(),
        lost,
      })
    })
  }

  /** What none of those has who should; nothing as long as one of them is away, busy or silent: it may have it. */
  async #lostOf(copy: Copy): Promise<ReadonlySet<Digest>> {
    const { recordOf, awaitsOffline } = this.#deps
    const others = awaitsOffline?.() === false ? [copy.to] : copy.from
    const peers = [...new Set([...others, ...this.#holdersOf(copy).map(({ peerId }) => peerId)])]
    const areThere = (): boolean => peers.every((peerId) => recordOf(peerId) !== undefined)
    if (peers.length === 0 || !areThere()) return NONE
    const asked = copy.entries.slice(0, CHECK_ENTRIES_MAX)
    const { held, answered } = await this.#ask(asked.map((entry) => ({ entry, peers })))
    if (!areThere() || answered.size < peers.length) return NONE
    const digests = asked.flatMap((entry) => blobOf(entry)?.digest ?? [])
    return new Set(digests.filter((digest) => !held.has(digest)))
  }

  /** Those that are connected. */
  #holdersOf({ entries, from }: Copy): PeerRecord[] {
    const { recordOf, providersOf } = this.#deps
    const peerIds = new Set(from)
    for (const entry of entries) {
      const blob = blobOf(entry)
      for (const peerId of blob === undefined ? [] : providersOf(blob.digest)) peerIds.add(peerId)
    }
    return [...peerIds].flatMap((peerId) => recordOf(peerId) ?? [])
  }

  /** Why it could not be done; undefined when it is. */
  async #copy(copy: Copy): Promise<string | undefined> {
    const { clock, recordOf, log } = this.#deps
    const { entries, to } = copy
    const store = recordOf(to)
    if (store === undefined) return 'it is not connected'
    const providers = this.#holdersOf(copy)
    const limitMs = transferMs(COPY_MS, entries)
    using limit = deadline(
      clock,
      limitMs,
      () => new MeshError('MESH0505', `not copied within ${Math.floor(limitMs / 60_000)} min`),
      this.#lifetime.signal,
    )
    try {
      const { bytes, problems } = await carry(
        this.#deps.carry,
        { entries, providers, store },
        limit.signal,
      )
      if (bytes !== undefined) return undefined
      log.debug({ store: store.name, problems }, 'outputs were not copied')
      return problems.join('; ')
    } catch (error) {
      return messageOf(error)
    }
  }

  check(attempt: string, asks: readonly Ask[]): void {
    // Who does not answer does not have it: it is built again, or waited for.
    void this.#ask(asks).then((answers) => {
      if (!this.#lifetime.signal.aborted) this.#deps.apply({ type: 'checked', attempt, ...answers })
    })
  }

  async #ask(asks: readonly Ask[]): Promise<Answers> {
    const byPeer = new Map<string, Entry[]>()
    for (const { entry, peers } of asks)
      for (const peerId of peers) {
        const entries = byPeer.get(peerId) ?? []
        if (entries.length < CHECK_ENTRIES_MAX) byPeer.set(peerId, [...entries, entry])
      }
    const held = new Map<Digest, string[]>()
    const answered = new Set<string>()
    using limit = deadline(
      this.#deps.clock,
      CHECK_MS,
      () => new MeshError('MESH0505', `no answer within ${CHECK_MS / 1000} s`),
      this.#lifetime.signal,
    )
    await mapLimited([...byPeer], CHECKS_AT_ONCE, async ([peerId, entries]) => {
      try {
        const checked = await this.#deps.check(peerId, entries, limit.signal)
        answered.add(peerId)
        for (const digest of checked.held) held.set(digest, [...(held.get(digest) ?? []), peerId])
      } catch (error) {
        this.#deps.log.debug({ err: error, peer: peerId }, 'blobs could not be checked')
      }
    })
    return { held, answered }
  }

  [Symbol.dispose](): void {
    this.#lifetime.abort(new MeshError('MESH0108', 'the node is stopping'))
  }
}
