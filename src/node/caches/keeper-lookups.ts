/**
 * Queries other replicas for entries of the built-in caches. A new leader or keeper does this until it has read their
 * logs, so that its first hit need not wait for a full sync. A node without a replica always does this.
 */
import type { Logger } from 'pino'
import { deadline, type Clock } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { ConditionVariable } from '../../io/async/condition-variable.ts'
import type { LocalCacheSet } from '../../store/caches/local-cache-set.ts'
import type { EntryTable } from '../../store/caches/entry-table.ts'
import type { Replica } from '../../store/caches/replica.ts'
import type { RemoteReplicas } from '../../store/caches/signed-entries.ts'
import {
  CACHE_ITEMS_MAX,
  EntriesResponse,
  type CacheEntry,
  type EntryQuery,
} from '../../wire/caches/cache-messages.ts'
import type { CachePeer } from './cache-peers.ts'

/** Time after startup during which a new leader delays cache lookups until a keeper has connected. */
const FIRST_KEEPER_MS = 10_000
/** A lookup waits this long for a keeper that is still reading its bucket. */
export const REPLICA_LOAD_WAIT_MS = 3_000
const ANSWER_MS = REPLICA_LOAD_WAIT_MS + 2_000
/** Timeout for querying other replicas before a cache write. Short, since the journal waits for that write. */
const BEFORE_WRITE_MS = 500

export interface ReplicaLinks {
  /** Whether the catalog is not known yet, or lists other replicas of which none is connected. */
  isAlone(): boolean
  /** The connected replicas that may have entries which this node lacks. */
  ahead(): Promise<readonly CachePeer[]>
  confirmWrites(): Promise<boolean>
}

interface LookupDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly table: EntryTable
  readonly replica: Replica
  readonly cacheSet: LocalCacheSet
}

export class KeeperLookups implements RemoteReplicas {
  /** Must be signalled whenever the set of reachable replicas may have changed. */
  readonly changed: ConditionVariable
  /** Connections to other cache replicas; undefined until the node's network is up. */
  links: ReplicaLinks | undefined
  readonly #deps: LookupDeps
  /** Whether this is a root whose index was complete at startup, so that keepers need not be queried. */
  readonly #isComplete: boolean
  readonly #waitsUntilMs: number

  constructor(deps: LookupDeps) {
    const { clock, cacheSet, table } = deps
    this.#deps = deps
    this.changed = new ConditionVariable(clock)
    this.#isComplete = cacheSet.isRoot && !table.isRefilling
    this.#waitsUntilMs = cacheSet.isRoot ? clock.nowMs() + FIRST_KEEPER_MS : 0
  }

  async find(
    cache: string,
    query: EntryQuery,
    { mayWait }: { readonly mayWait: boolean },
  ): Promise<CacheEntry[]> {
    const { clock, log, replica, cacheSet } = this.#deps
    if (this.#isComplete || (!mayWait && !cacheSet.isRoot)) return []
    if (mayWait) {
      await this.changed.until(
        () => this.links?.isAlone() === false,
        this.#waitsUntilMs - clock.nowMs(),
      )
      await replica.untilLoaded(REPLICA_LOAD_WAIT_MS)
    }
    const peers = (await this.links?.ahead()) ?? []
    if (peers.length === 0) return []
    using limit = deadline(
      clock,
      mayWait ? ANSWER_MS : BEFORE_WRITE_MS,
      () => new Error('the lookup timed out'),
    )
    const ask = async ({ node, link }: CachePeer, batch: EntryQuery): Promise<CacheEntry[]> => {
      try {
        const answer = link.call({ method: 'entries', cache, ...batch }, EntriesResponse, ANSWER_MS)
        return (await raceWithAbort(answer, limit.signal)).entries
      } catch (error) {
        log.debug(
          { node: node.record.name, reason: messageOf(error) },
          'keeper did not answer a lookup',
        )
        return []
      }
    }
    const batches = batchesOf(query)
    return (
      await Promise.all(peers.flatMap((peer) => batches.map((batch) => ask(peer, batch))))
    ).flat()
  }

  async confirmWrites(): Promise<boolean> {
    return !this.#deps.cacheSet.isRoot || ((await this.links?.confirmWrites()) ?? true)
  }
}

function batchesOf({ keys = [], groups = [] }: EntryQuery): EntryQuery[] {
  const batches: EntryQuery[] = []
  for (let at = 0; at < Math.max(keys.length, groups.length); at += CACHE_ITEMS_MAX)
    batches.push({
      keys: keys.slice(at, at + CACHE_ITEMS_MAX),
      groups: groups.slice(at, at + CACHE_ITEMS_MAX),
    })
  return batches
}
