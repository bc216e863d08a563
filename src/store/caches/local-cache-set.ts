/** Determines which caches a node stores entries of, from the root's catalog of caches. */
import { memoizeLast } from '../../base/memoize-last.ts'
import type { CatalogCache, CatalogNode } from '../../wire/caches/cache-catalog.ts'
import { builtInCachesOf, type BuiltInCaches } from './built-in.ts'

type ById = ReadonlyMap<string, CatalogCache>

export interface LocalCacheCatalog {
  readonly root: string
  readonly byId: ById
  readonly nodes: ReadonlyMap<string, CatalogNode>
}

export class LocalCacheSet {
  /** The built-in caches that this node signs. */
  readonly own: BuiltInCaches
  readonly isRoot: boolean
  readonly #selfId: string
  readonly #catalog: () => LocalCacheCatalog | undefined
  readonly #ofRoot: (root: string) => BuiltInCaches
  readonly #shared = memoizeLast(
    (catalog: LocalCacheCatalog | undefined): ById =>
      new Map([...(this.root ? byId(this.root) : []), ...(catalog?.byId ?? [])]),
  )
  readonly #held = memoizeLast(
    (catalog: LocalCacheCatalog | undefined): ById =>
      new Map([
        ...byId(this.own),
        ...(catalog?.nodes.get(this.#selfId)?.hasIndex === true ? this.#shared(catalog) : []),
      ]),
  )

  constructor(
    catalog: () => LocalCacheCatalog | undefined,
    {
      selfId,
      isRoot,
      capacityBytes,
    }: { readonly selfId: string; readonly isRoot: boolean; readonly capacityBytes: number },
  ) {
    this.own = builtInCachesOf(selfId, capacityBytes)
    this.#ofRoot = memoizeLast((root: string) => builtInCachesOf(root, capacityBytes))
    this.isRoot = isRoot
    this.#selfId = selfId
    this.#catalog = catalog
  }

  /** The built-in caches that the root signs; undefined until the root's list of caches has identified it. */
  get root(): BuiltInCaches | undefined {
    if (this.isRoot) return this.own
    const root = this.#catalog()?.root
    return root === undefined ? undefined : this.#ofRoot(root)
  }

  get held(): ById {
    return this.#held(this.#catalog())
  }

  /** The root always has a replica of the built-in caches, so that its lookups are local. */
  isReplica(peerId = this.#selfId): boolean {
    const catalog = this.#catalog()
    return peerId === catalog?.root || catalog?.nodes.get(peerId)?.hasIndex === true
  }

  /** Looks up a replicated cache: a named cache, or one of the root's built-in caches. */
  shared(id: string): CatalogCache | undefined {
    return this.#shared(this.#catalog()).get(id)
  }
}

const byId = (caches: BuiltInCaches): [string, CatalogCache][] =>
  Object.values(caches).map((cache) => [cache.id, cache])
