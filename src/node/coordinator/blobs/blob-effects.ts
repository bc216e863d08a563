/**
 * Executes the scheduler's blob effects: passes its copies to the replicator, and checks that the supposed holders of an
 * input have it. Each effect ends in an event, whether it succeeds or fails.
 */
import type { Logger } from 'pino'
import { deadline, type Clock } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import { mapLimited } from '../../../io/async/map-limited.ts'
import type {
  BlobCheckResponses,
  BlobCheckQuery,
  OutputCopy,
  Event,
} from '../../../scheduler/state/events.ts'
import type { Digest } from '../../../wire/core/digest.ts'
import { blobOf, type Entry } from '../../../wire/core/tree.ts'
import { CHECK_ENTRIES_MAX, type CheckEntriesResponse } from '../../../wire/work/work-messages.ts'
import type { FailedCopy } from '../../blobs/copy-routes.ts'
import type { Replicator } from '../../blobs/replicator.ts'
import type { RemoteBlobCopier, RemoteBlobCopierDeps } from './blob-copier.ts'

/** Timeout of a check, which includes the time that nodes need to hash the blobs. */
const CHECK_MS = 60_000
const CHECKS_AT_ONCE = 8
const NONE: ReadonlySet<Digest> = new Set()

export interface BlobEffectRunnerDeps extends Pick<RemoteBlobCopierDeps, 'recordOf'> {
  readonly clock: Clock
  readonly log: Logger
  readonly apply: (event: Event) => void
  readonly replicator: Replicator
  readonly copier: RemoteBlobCopier
  /** Returns whether to wait for the offline holders of outputs that the bucket lacks, instead of rebuilding at once. */
  readonly awaitsOffline?: () => boolean
  /** Has a node download an input of the attempt that no holder has, if it is a source. Returns that node. Never rejects. */
  readonly supply?: (
    attempt: string,
    entry: Entry,
    signal: AbortSignal,
  ) => Promise<string | undefined>
  readonly check: (
    peerId: string,
    entries: readonly Entry[],
    signal: AbortSignal,
  ) => Promise<CheckEntriesResponse>
}

export class BlobEffectRunner implements Disposable {
  readonly #deps: BlobEffectRunnerDeps
  readonly #lifetime = new AbortController()

  constructor(deps: BlobEffectRunnerDeps) {
    this.#deps = deps
  }

  copy(copy: OutputCopy): void {
    void this.#copy(copy).then(async (failed) => {
      const lost = failed === undefined || !copy.isAwaited ? NONE : await this.#lostOf(copy)
      if (this.#lifetime.signal.aborted) return
      this.#deps.apply({
        type: 'copied',
        copy: copy.id,
        ok: failed === undefined,
        message: (failed?.problem ?? '').slice(0, 1024).toWellFormed(),
        lost,
        ...(failed?.cause === 'no space' && { lacksSpace: true }),
      })
    })
  }

  /** Returns the blobs that no supposed holder has. Empty while any holder is offline or does not respond. */
  async #lostOf(copy: OutputCopy): Promise<ReadonlySet<Digest>> {
    const { recordOf, awaitsOffline, copier } = this.#deps
    const others = awaitsOffline?.() === false ? [copy.to] : copy.from
    const holders = copier.holdersOf(copy.entries, copy.from)
    const peers = [...new Set([...others, ...holders.map(({ peerId }) => peerId)])]
    const areThere = (): boolean => peers.every((peerId) => recordOf(peerId) !== undefined)
    if (peers.length === 0 || !areThere()) return NONE
    const asked = copy.entries.slice(0, CHECK_ENTRIES_MAX)
    const { held, answered } = await this.#ask(asked.map((entry) => ({ entry, peers })))
    if (!areThere() || answered.size < peers.length) return NONE
    const digests = asked.flatMap((entry) => blobOf(entry)?.digest ?? [])
    return new Set(digests.filter((digest) => !held.has(digest)))
  }

  /** Copies the entries, and returns an error message on failure. */
  async #copy({
    entries,
    from,
    to,
    isAwaited,
  }: OutputCopy): Promise<Omit<FailedCopy, 'entry'> | undefined> {
    const { recordOf, replicator, copier } = this.#deps
    const store = recordOf(to)
    if (store === undefined) return { problem: 'it is not connected' }
    const route = copier.routeTo(() => [store], from, { isOptional: !isAwaited })
    const reason = isAwaited ? 'request' : 'output'
    const [missing] = await replicator.copy({ reason, entries, route }, this.#lifetime.signal)
    return missing
  }

  check(attempt: string, asks: readonly BlobCheckQuery[]): void {
    // A node that does not respond counts as lacking the blob; the scheduler then rebuilds it or waits.
    void this.#ask(asks).then(async ({ answered, held: found }) => {
      const { signal } = this.#lifetime
      const held = new Map(found)
      await mapLimited(asks, CHECKS_AT_ONCE, async ({ entry }) => {
        if (entry.kind === 'symlink' || held.has(entry.digest)) return
        const supplier = await this.#deps.supply?.(attempt, entry, signal)
        if (supplier !== undefined) held.set(entry.digest, [supplier])
      })
      if (!signal.aborted) this.#deps.apply({ type: 'checked', attempt, answered, held })
    })
  }

  async #ask(asks: readonly BlobCheckQuery[]): Promise<BlobCheckResponses> {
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
