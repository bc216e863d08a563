/** Builds the API views of named caches from the root's registry, traffic history and node reports. */
import { formatTruncatedList } from '../../../base/units.ts'
import type { ReplicaCacheUsage } from '../../../wire/caches/cache-catalog.ts'
import type {
  CacheDetail,
  CacheNodeView,
  CacheView,
  TrafficTimeRange,
} from '../../../wire/caches/caches.ts'
import type { CacheRegistry, StoredCache, StoredCacheNode } from './cache-registry.ts'
import type { CacheCatalogPublisher } from './cache-catalog-publisher.ts'
import { KEEPER_COUNT } from './placement.ts'
import type { TrafficHistory } from './traffic-history.ts'

interface ViewsDeps {
  readonly cacheRegistry: Pick<CacheRegistry, 'state'>
  readonly catalogPublisher: Pick<CacheCatalogPublisher, 'isOnline' | 'replicaOf'>
  readonly history: Pick<TrafficHistory, 'view'>
}

export class CacheViews {
  readonly #deps: ViewsDeps

  constructor(deps: ViewsDeps) {
    this.#deps = deps
  }

  /** Returns the usage of the replica with the most entries, since others may still be catching up. */
  holdingOf(cache: StoredCache): ReplicaCacheUsage | undefined {
    const holdings = this.#deps.cacheRegistry.state.nodes.flatMap(
      (node) => this.#holdingAt(node, cache) ?? [],
    )
    return holdings.toSorted((a, b) => b.entries - a.entries)[0]
  }

  #holdingAt(node: StoredCacheNode, { id }: StoredCache): ReplicaCacheUsage | undefined {
    return this.#deps.catalogPublisher.replicaOf(node)?.holdings.find(({ cache }) => cache === id)
  }

  view(cache: StoredCache): CacheView {
    const { name, quotaBytes, ageMs, by, atWallMs } = cache
    const { entries = 0, bytes = 0 } = this.holdingOf(cache) ?? {}
    const { traffic } = this.#deps.history.view(name, '1d').all
    return {
      name,
      quotaBytes,
      ageMs,
      by,
      createdAt: new Date(atWallMs).toISOString(),
      entries,
      bytes,
      traffic,
    }
  }

  detail(cache: StoredCache, span: TrafficTimeRange): CacheDetail {
    const { cacheRegistry, catalogPublisher, history } = this.#deps
    return {
      ...this.view(cache),
      history: history.view(cache.name, span),
      writers: this.holdingOf(cache)?.writers ?? [],
      nodes: cacheRegistry.state.nodes.map((node): CacheNodeView => ({
        name: node.record.name,
        isOnline: catalogPublisher.isOnline(node),
        isKeeper: node.isKeeper,
        isEndpoint: node.endpoint !== undefined,
        ...node.endpoint,
        entries: this.#holdingAt(node, cache)?.entries ?? null,
      })),
      problems: this.problems(),
    }
  }

  problems(): string[] {
    const { cacheRegistry, catalogPublisher } = this.#deps
    const online = cacheRegistry.state.nodes.filter((node) => catalogPublisher.isOnline(node))
    const keepers = online.filter(({ isKeeper }) => isKeeper).map(({ record }) => record.name)
    const ofNodes = online.flatMap((node) => {
      const { problem, isTooSmall = false, unreached = [] } = catalogPublisher.replicaOf(node) ?? {}
      const names = online.flatMap(({ record }) =>
        unreached.includes(record.peerId) ? [record.name] : [],
      )
      const { name } = node.record
      return [
        ...(problem === undefined ? [] : [`${name} cannot store entries: ${problem}`]),
        ...(isTooSmall && problem === undefined
          ? [
              `${name} has too little space for all values and evicts the oldest, so some entries miss; see mesh du there, or lower the quotas of the caches`,
            ]
          : []),
        ...(names.length === 0
          ? []
          : [
              `${name} has no connection to ${formatTruncatedList(names)}, so their entries may differ; one of the two has to accept connections (--listen :7421)`,
            ]),
      ]
    })
    if (keepers.length >= KEEPER_COUNT) return ofNodes
    const few =
      keepers.length === 0
        ? 'no node that stores the caches is online, so every read is a miss'
        : `only ${keepers.join()} stores the caches, so they would not survive its loss`
    return [`${few}; start another node with the role store`, ...ofNodes]
  }
}
