/**
 * Replicates the index: each replica reads the change log of every other one, from the position that it has stored.
 * Entries that it merges enter its own log, so they also spread when their origin is lost. A call for further changes
 * confirms the earlier ones, and a write waits briefly for that.
 */
import { isPeerUnavailable, type BackgroundTasks } from '../../base/background-tasks.ts'
import type { Clock } from '../../base/clock.ts'
import { hasCode } from '../../base/errors.ts'
import { ConditionVariable } from '../../io/async/condition-variable.ts'
import type { LocalCacheSet } from '../../store/caches/local-cache-set.ts'
import type { Replica } from '../../store/caches/replica.ts'
import type { EntryTable } from '../../store/caches/entry-table.ts'
import {
  CACHE_ITEMS_MAX,
  ChangesResponse,
  type CacheCall,
  type CacheEntry,
} from '../../wire/caches/cache-messages.ts'
import type { CachePeer } from './cache-peers.ts'
import type { CacheCatalogPoller } from './cache-catalog-poller.ts'
import type { Keeper } from './open-keeper.ts'
import { BatchDelay } from '../../base/batch-delay.ts'

/** Maximum duration of a long poll for changes. The response doubles as a keep-alive. */
const POLL_MS = 20_000
const ANSWER_MS = POLL_MS + 10_000
/** Maximum time that a write waits for replicas to confirm, and that a keeper waits for values before confirming. */
const CONFIRM_MS = 500
const RETRY_MS = 1_000
/** Batching delay for changes that no write is waiting on, to avoid one message per job. */
const GATHER = { minMs: 200, maxMs: 4_000 }

interface Follower {
  readonly delay: BatchDelay
  confirmed: number
  /** Whether the follower is lagging. Writes do not wait for a lagging follower. */
  isBehind: boolean
  /** The end position of the change log when the follower was last sent all changes. */
  sentAll: number
  /** Whether the follower has asked for changes. */
  hasAsked: boolean
}

interface ReplicationDeps {
  readonly clock: Clock
  readonly tasks: BackgroundTasks
  readonly table: EntryTable
  readonly cacheSet: LocalCacheSet
  readonly replica: Replica
  readonly copier: Keeper
  readonly catalog: Pick<CacheCatalogPoller, 'current' | 'self' | 'take'>
  readonly onChange: () => void
  /** Called when the log of a node was read to its end. */
  readonly onCaughtUp: () => Promise<void>
  /** Called when another replica that keeps up with this node's log asks for more. */
  readonly onRead: () => void
}

export class Replication {
  readonly #deps: ReplicationDeps
  /** The replicas that read this node's log, keyed by the abort signal of their stream. */
  readonly #followers = new Map<AbortSignal, Follower>()
  readonly #confirmed: ConditionVariable
  /** Peers whose change log this node has fully read on the current link, each with the local log's end at that time. */
  readonly #caughtUp = new Map<string, number>()
  /** The change log position that a pending write is waiting for other replicas to confirm. */
  #awaited = 0

  constructor(deps: ReplicationDeps) {
    this.#deps = deps
    this.#confirmed = new ConditionVariable(deps.clock)
  }

  /** The connected nodes whose entries and values this node has fully copied. */
  get copiedFrom(): string[] {
    const { position } = this.#deps.copier
    return [...this.#caughtUp].flatMap(([peerId, head]) => (position >= head ? [peerId] : []))
  }

  hasRead(peerId: string): boolean {
    return this.#caughtUp.has(peerId)
  }

  /** Reads the peer's log for as long as both nodes have an index and the link lasts. Never rejects. */
  async follow({ node, link }: CachePeer): Promise<void> {
    const { tasks, cacheSet, onChange } = this.#deps
    const { peerId } = node.record
    const pull = async (): Promise<number> => {
      if (!cacheSet.isReplica() || !cacheSet.isReplica(peerId)) return RETRY_MS
      await this.#pull({ node, link })
      return 0
    }
    const task = tasks.start('cache-replication', pull, {
      backoff: { firstMs: RETRY_MS, maxMs: 2 * RETRY_MS },
      // The peer denies permission until it has the cache catalog that lists this node.
      isExpected: (error) => isPeerUnavailable(error) || hasCode(error, 'MESH0603'),
    })
    await link.closed
    await task[Symbol.asyncDispose]()
    this.#caughtUp.delete(peerId)
    onChange()
  }

  async #pull({ node, link }: CachePeer): Promise<void> {
    const { table, cacheSet, replica, copier, catalog, onChange, onCaughtUp } = this.#deps
    const { peerId } = node.record
    // A root without a full index replicates only the built-in caches, and rereads the log once it gets an index.
    const isBuiltInOnly = catalog.self?.hasIndex !== true
    const mark = isBuiltInOnly ? `built-in ${peerId}` : peerId
    const [after, log] = [table.markOf(mark), table.markOf(`log ${mark}`)]
    const version = catalog.current?.version ?? 0
    const mayWait = this.#caughtUp.has(peerId)
    const call = {
      method: 'changes',
      after,
      version,
      mayWait,
      isBuiltInOnly,
      log,
      session: table.session,
    } as const
    const changes = await link.call(call, ChangesResponse, ANSWER_MS)
    // Apply the peer's catalog first: the entries may belong to a cache that this node does not know yet.
    if (changes.catalog !== undefined) await catalog.take(changes.catalog)
    if (!cacheSet.isReplica()) return
    await replica.merge(changes.entries)
    // Save the read position in the peer's log, unless cache cleanup reset that position during the call.
    if ((changes.upTo !== after || (changes.log ?? 0) !== log) && table.markOf(mark) === after)
      await Promise.all([
        table.setMark(mark, changes.upTo),
        table.setMark(`log ${mark}`, changes.log ?? 0),
      ])
    if (changes.hasMore || changes.isLoading) return
    if (!mayWait) {
      this.#caughtUp.set(peerId, table.head)
      onChange()
      await onCaughtUp()
    }
    if (changes.entries.some(({ inline }) => inline === undefined))
      await copier.untilCopied(CONFIRM_MS)
  }

  /** Returns changes to a replica that follows this node's log. `signal` identifies the replica's stream. */
  async changes(
    call: Extract<CacheCall, { method: 'changes' }>,
    signal: AbortSignal,
  ): Promise<ChangesResponse> {
    const { clock, table, cacheSet, replica, catalog } = this.#deps
    const { version, mayWait, log, session } = call
    const after = (log ?? table.id) === table.id ? call.after : 0
    const follower = this.#followerOf(signal)
    follower.confirmed = after
    follower.isBehind &&= after < follower.sentAll
    follower.hasAsked = true
    if (!follower.isBehind) this.#deps.onRead()
    this.#confirmed.ring()
    const isDue = (): boolean => table.head !== after || (!mayWait && !replica.isLoading())
    await replica.grown.until(isDue, POLL_MS, signal)
    const isUrgent = (): boolean => this.#awaited > after || table.head - after >= CACHE_ITEMS_MAX
    if (mayWait) await replica.grown.until(isUrgent, follower.delay.next(clock.nowMs()), signal)
    const isLoading = replica.isLoading()
    const { entries, ...position } = await table.changes(after, CACHE_ITEMS_MAX)
    follower.sentAll = position.hasMore ? Infinity : position.upTo
    const isEcho = (entry: CacheEntry): boolean =>
      entry.version === session && entry.usedAtWallMs === entry.writtenAtWallMs
    const isWanted = (entry: CacheEntry): boolean =>
      entry.inline === undefined
        ? call.isBuiltInOnly !== true
        : cacheSet.shared(entry.cache) !== undefined && !isEcho(entry)
    const { current } = catalog
    return {
      ...position,
      log: table.id,
      entries: entries.filter(isWanted),
      ...(isLoading && { isLoading }),
      ...(current && current.version > version && { catalog: new Uint8Array(current.signed) }),
    }
  }

  #followerOf(signal: AbortSignal): Follower {
    signal.throwIfAborted()
    const known = this.#followers.get(signal)
    if (known !== undefined) return known
    const follower = {
      delay: new BatchDelay(GATHER),
      confirmed: 0,
      isBehind: true,
      sentAll: this.#deps.table.head,
      hasAsked: false,
    }
    this.#followers.set(signal, follower)
    signal.addEventListener('abort', () => {
      this.#followers.delete(signal)
      this.#confirmed.ring()
    })
    return follower
  }

  /** Waits briefly for connected replicas to confirm the current log head. Returns true if at least one has. */
  async untilReplicated(): Promise<boolean> {
    const { head } = this.#deps.table
    this.#awaited = head
    this.#deps.replica.grown.ring()
    const late = (): Follower[] =>
      [...this.#followers.values()].filter(
        ({ confirmed, isBehind }) => !isBehind && confirmed < head,
      )
    await this.#confirmed.until(() => late().length === 0, CONFIRM_MS)
    for (const follower of late()) follower.isBehind = true
    return this.#followers.values().some(({ confirmed, hasAsked }) => hasAsked && confirmed >= head)
  }
}
