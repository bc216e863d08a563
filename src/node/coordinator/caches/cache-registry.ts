/** The root's state of named caches: their settings, their tokens and the nodes that serve them, in one document. */
import * as z from 'zod'
import type { Clock } from '../../../base/clock.ts'
import { MeshError, messageOf } from '../../../base/errors.ts'
import { SerialQueue } from '../../../io/async/serial-queue.ts'
import { readPrivateObject } from '../../../io/fs/private-file.ts'
import {
  CACHE_NODES_MAX,
  CACHE_TOKENS_MAX,
  CatalogCache,
  CatalogNode,
  CatalogVersion,
  CLEARED_WRITERS_MAX,
  EndpointUrls,
  type Catalog,
} from '../../../wire/caches/cache-catalog.ts'
import { CacheName, CACHES_MAX, CacheTokenId, WriterName } from '../../../wire/caches/caches.ts'
import { encodeObject } from '../../../wire/codec/cbor.ts'
import { DigestBytes } from '../../../wire/core/digest.ts'
import { text } from '../../../wire/core/names.ts'
import { wasLostInRestore, type RestoreLossPeriod } from '../../../wire/trust/roots.ts'
import { WallMs } from '../../../wire/trust/certificate.ts'
import type { Document } from '../../state/documents.ts'

const StoredCache = CatalogCache.extend({
  by: text(256),
  atWallMs: WallMs,
  /** Catalog version up to which this record is known to include every clearing of the cache. */
  idVersion: CatalogVersion.optional(),
})
export type StoredCache = z.infer<typeof StoredCache>

const StoredCacheToken = z.object({
  id: CacheTokenId,
  name: WriterName,
  digest: DigestBytes,
  cache: CacheName,
  mayWrite: z.boolean(),
  by: text(256),
  atWallMs: WallMs,
  notAfterWallMs: WallMs,
  isRevoked: z.boolean(),
})
export type StoredCacheToken = z.infer<typeof StoredCacheToken>

const StoredCacheNode = CatalogNode.extend({
  endpoint: EndpointUrls.optional(),
  /** Time at which the root noticed that the node was offline; absent while it is online. */
  goneAtWallMs: WallMs.optional(),
  /** Set if the node announced its shutdown. */
  isExpectedBack: z.literal(true).optional(),
})
export type StoredCacheNode = z.infer<typeof StoredCacheNode>

const Stored = z.object({
  v: z.literal(1),
  version: CatalogVersion,
  caches: z.array(StoredCache).max(CACHES_MAX),
  /** Cache tokens, oldest first. */
  tokens: z.array(StoredCacheToken).max(CACHE_TOKENS_MAX),
  /** Nodes that serve caches, longest-serving first. */
  nodes: z.array(StoredCacheNode).max(CACHE_NODES_MAX),
})
export type CacheState = Readonly<z.infer<typeof Stored>>

/** Returns the changed fields of the state, or throws to abort. `version` is the new state's version. */
type Change = (
  state: CacheState,
  version: number,
) => Partial<Pick<CacheState, 'caches' | 'tokens' | 'nodes'>>

export class CacheRegistry {
  readonly #clock: Clock
  readonly #document: Document
  /** Ranges of catalog versions (timestamps) whose changes may be missing from the stored state. */
  #gaps: RestoreLossPeriod[]
  #state: CacheState
  #hasFile: boolean
  #isStored = true
  readonly #queue = new SerialQueue()
  #onChange: () => void = () => undefined

  /** Loads the stored state. Throws MESH0104 and MESH0109. */
  constructor({ clock }: { readonly clock: Clock }, document: Document, lost?: RestoreLossPeriod) {
    const stored = readPrivateObject(Stored, document, {
      holds: 'the named caches and their tokens',
      without: 'all caches are then removed, and `mesh cache create` makes them anew',
    })
    this.#clock = clock
    this.#document = document
    this.#hasFile = stored !== undefined
    const state = stored ?? { v: 1, version: 0, caches: [], tokens: [], nodes: [] }
    // Advance the version to the current time: after a restore from backup, nodes may know a later one than the file.
    this.#state = { ...state, version: Math.max(state.version + 1, clock.wallMs()) }
    // Always assume that changes since the stored version may be lost, by a manual restore or a failed write.
    this.#gaps = [
      { fromWallMs: state.version, toWallMs: this.#state.version - 1 },
      ...(lost ? [lost] : []),
    ]
  }

  /** Returns whether a catalog of this version may contain revocations or cache clears that the root has lost. */
  lacks(version: number): boolean {
    return this.#state.caches.length > 0 && this.#gaps.some((gap) => wasLostInRestore(gap, version))
  }

  /** Reapplies revocations and cache clears from a catalog that this root signed but lost. Throws like `restrict`. */
  async recover(later: Catalog, newId: () => string): Promise<void> {
    const { version } = later
    if (!this.lacks(version)) return
    await this.restrict((state) => restrictedBy(later, state, newId))
    this.#gaps = this.#gaps.map((gap) =>
      wasLostInRestore(gap, version) ? { ...gap, fromWallMs: version } : gap,
    )
  }

  /** Returns whether a catalog of this version outranks the state, as one that a deposed leader could not store may. */
  isBehind(version: number): boolean {
    return version > this.#state.version
  }

  /** Advances the version past that of such a catalog, so that nodes accept the state again. Throws like `grant`. */
  supersede(version: number): Promise<void> {
    return this.#queue.run(async () => {
      if (this.isBehind(version)) await this.#apply(() => ({}), { isUrgent: false, after: version })
    })
  }

  get state(): CacheState {
    return this.#state
  }

  onChange(listener: () => void): void {
    this.#onChange = listener
  }

  /** Applies a change once it is on disk. Throws MESH0503 and changes nothing if the write fails. */
  grant(change: Change): Promise<CacheState> {
    return this.#queue.run(() => this.#apply(change, { isUrgent: false }))
  }

  /** Applies a change that removes permissions or entries. If the write fails, applies it anyway and throws MESH0503. */
  restrict(change: Change): Promise<CacheState> {
    return this.#queue.run(() => this.#apply(change, { isUrgent: true }))
  }

  /** Retries a failed write of the state. */
  async storeAgain(): Promise<void> {
    if (!this.#isStored) await this.grant(() => ({}))
  }

  async #apply(
    change: Change,
    { isUrgent, after = 0 }: { readonly isUrgent: boolean; readonly after?: number },
  ): Promise<CacheState> {
    const version = Math.max(this.#state.version + 1, after + 1, this.#clock.wallMs())
    const changed = { ...this.#state, ...change(this.#state, version), version }
    const failure = await this.#write(changed).then(() => undefined, messageOf)
    if (failure === undefined || isUrgent) {
      this.#state = changed
      this.#isStored = failure === undefined
      this.#onChange()
    }
    if (failure === undefined) return changed
    const effect = isUrgent
      ? 'is in force until the root restarts, but'
      : 'was not made, because it'
    throw new MeshError('MESH0503', `the change ${effect} could not be stored: ${failure}`, {
      where: this.#document.where,
      hints: ['see what is wrong: mesh status'],
    })
  }

  /** Writes the state, except on a standalone node that has never had a cache or token. */
  async #write(state: CacheState): Promise<void> {
    const isAlone = state.nodes.every(({ record }) => record.roles.includes('root'))
    if (!this.#hasFile && isAlone && state.caches.length + state.tokens.length === 0) return
    await this.#document.write(() => encodeObject(Stored, state))
    this.#hasFile = true
  }
}

/** Applies a newer catalog's token revocations and cache clears, except to those created or cleared after it. */
function restrictedBy(
  later: Catalog,
  { caches, tokens }: CacheState,
  newId: () => string,
): ReturnType<Change> {
  const { version } = later
  const valid = new Set(later.tokens.map(({ digest }) => digest))
  const restricted = (cache: StoredCache): StoredCache => {
    if ((cache.idVersion ?? cache.atWallMs) >= version) return cache
    // A cache that the newer catalog lacks was removed. Give it a new id, which empties it.
    const { id = newId(), cleared = [] } =
      later.caches.find(({ name }) => name === cache.name) ?? {}
    const marks = [...cache.cleared, ...cleared].toSorted((a, b) => a.version - b.version)
    const latest = [...new Map(marks.map((mark) => [mark.writer, mark])).values()]
    return latest.length > CLEARED_WRITERS_MAX
      ? { ...cache, id: newId(), idVersion: version, cleared: [] }
      : { ...cache, id, idVersion: version, cleared: latest }
  }
  return {
    caches: caches.map(restricted),
    tokens: tokens.map((token) =>
      token.atWallMs < version && !valid.has(token.digest) ? { ...token, isRevoked: true } : token,
    ),
  }
}

/** Returns the cache with this name, or throws MESH0601. */
export function cacheNamed({ caches }: CacheState, name: string): StoredCache {
  const cache = caches.find((one) => one.name === name)
  if (cache !== undefined) return cache
  throw new MeshError('MESH0601', `this mesh has no cache ${JSON.stringify(name)}`, {
    hints: ['list them: mesh cache ls', 'make one: mesh cache create NAME'],
  })
}
