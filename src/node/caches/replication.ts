/**
 * Replicates the index: each replica reads the change log of every other one, from the position that it has stored.
 * Entries that it merges enter its own log, so they also spread when their origin is lost. A call for further changes
 * confirms the earlier ones, and a write waits briefly for that.
 */
import type { Logger } from 'pino'
import { sleep, type Clock } from '../../base/clock.ts'
import { hasCode, messageOf } from '../../base/errors.ts'
import { Alarm } from '../../io/async/alarm.ts'
import type { EntryTable } from '../../store/caches/entry-table.ts'
import { CACHE_ITEMS_MAX, Changes, type CacheCall } from '../../wire/cache-messages.ts'
import type { Peer } from './cache-peers.ts'
import type { CatalogFollower } from './catalog-follower.ts'
import type { Replica } from './replica.ts'
import type { ValueCopier } from './value-copier.ts'

/** A call for changes is answered after this time at the latest, which shows that the link is alive. */
const POLL_MS = 20_000
const ANSWER_MS = POLL_MS + 10_000
/** A write waits this long for the other replicas. A keeper waits as long for the values before it confirms. */
const CONFIRM_MS = 500
const RETRY_MS = 1_000

interface Follower {
  confirmed: number
  /** Writes do not wait for it until it has caught up. */
  isBehind: boolean
}

interface ReplicationDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly table: EntryTable
  readonly replica: Replica
  readonly copier: ValueCopier
  readonly catalog: Pick<CatalogFollower, 'current' | 'self' | 'take'>
  /** Called when `copiedFrom` has changed. */
  readonly onChange: () => void
}

export class Replication {
  readonly #deps: ReplicationDeps
  /** By the signal of their stream. */
  readonly #followers = new Map<AbortSignal, Follower>()
  readonly #confirmed: Alarm
  /** Nodes whose log was read to its end on the current link, with this node's own position at that time. */
  readonly #caughtUp = new Map<string, number>()

  constructor(deps: ReplicationDeps) {
    this.#deps = deps
    this.#confirmed = new Alarm(deps.clock)
  }

  /** Connected nodes whose entries and values this one has. */
  get copiedFrom(): string[] {
    const { position } = this.#deps.copier
    return [...this.#caughtUp].flatMap(([peerId, head]) => (position >= head ? [peerId] : []))
  }

  /** Reads the peer's log for as long as both nodes have an index and the link lasts. Never rejects. */
  async follow({ node, link }: Peer): Promise<void> {
    const { clock, log, catalog, onChange } = this.#deps
    const { peerId, name } = node.record
    const ended = new AbortController()
    void link.closed.then(() => ended.abort())
    while (!ended.signal.aborted)
      try {
        if (
          catalog.self?.hasIndex === true &&
          catalog.current?.nodes.get(peerId)?.hasIndex === true
        )
          await this.#pull({ node, link })
        else await sleep(clock, RETRY_MS, ended.signal)
      } catch (error) {
        // The peer refuses until it has the catalog that lists this node.
        if (!ended.signal.aborted && !hasCode(error, 'MESH0603'))
          log.debug(
            { node: name, reason: messageOf(error) },
            'entries of caches were not replicated',
          )
        await sleep(clock, RETRY_MS, ended.signal).catch(() => undefined)
      }
    this.#caughtUp.delete(peerId)
    onChange()
  }

  async #pull({ node, link }: Peer): Promise<void> {
    const { table, replica, copier, catalog, onChange } = this.#deps
    const { peerId } = node.record
    const after = table.markOf(peerId)
    const version = catalog.current?.version ?? 0
    const mayWait = this.#caughtUp.has(peerId)
    const changes = await link.call(
      { method: 'changes', after, version, mayWait },
      Changes,
      ANSWER_MS,
    )
    // The entries may be of a cache that only this catalog knows.
    if (changes.catalog !== undefined) await catalog.take(changes.catalog)
    if (catalog.self?.hasIndex !== true) return
    await replica.merge(changes.entries)
    // The sweeper may have reset the position during the call.
    if (changes.upTo !== after && table.markOf(peerId) === after)
      await table.setMark(peerId, changes.upTo)
    if (changes.hasMore) return
    if (!mayWait) {
      this.#caughtUp.set(peerId, table.head)
      onChange()
    }
    await copier.untilCopied(CONFIRM_MS)
  }

  /** Answers a replica that reads this node's log. `signal` is that of its stream. */
  async changes(
    { after, version, mayWait }: Extract<CacheCall, { method: 'changes' }>,
    signal: AbortSignal,
  ): Promise<Changes> {
    const { table, replica, catalog } = this.#deps
    const follower = this.#followerOf(signal)
    follower.confirmed = after
    follower.isBehind &&= after !== table.head
    this.#confirmed.ring()
    if (mayWait) await replica.grown.until(() => table.head !== after, POLL_MS, signal)
    const changes = await table.changes(after, CACHE_ITEMS_MAX)
    const { current } = catalog
    if (current === undefined || current.version <= version) return changes
    return { ...changes, catalog: new Uint8Array(current.signed) }
  }

  #followerOf(signal: AbortSignal): Follower {
    signal.throwIfAborted()
    const known = this.#followers.get(signal)
    if (known !== undefined) return known
    const follower = { confirmed: 0, isBehind: true }
    this.#followers.set(signal, follower)
    signal.addEventListener('abort', () => {
      this.#followers.delete(signal)
      this.#confirmed.ring()
    })
    return follower
  }

  /** Resolves when the connected replicas have all that this one has now, or after a short time. */
  async untilReplicated(): Promise<void> {
    const { head } = this.#deps.table
    const late = (): Follower[] =>
      [...this.#followers.values()].filter(
        ({ confirmed, isBehind }) => !isBehind && confirmed < head,
      )
    await this.#confirmed.until(() => late().length === 0, CONFIRM_MS)
    for (const follower of late()) follower.isBehind = true
  }
}
