/**
 * This node's copy of the root's cache catalog. It is stored on disk, so caches keep working while the root is down.
 * Nodes that serve caches long-poll the root for changes; other nodes poll rarely.
 */
import { mkdirSync, readFileSync } from 'node:fs'
import { dirname } from 'node:path'
import type { Logger } from 'pino'
import {
  isPeerUnavailable,
  type BackgroundTask,
  type BackgroundTasks,
} from '../../base/background-tasks.ts'
import { deadline, sleep, type Clock } from '../../base/clock.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { ConditionVariable } from '../../io/async/condition-variable.ts'
import { replaceFileAsync } from '../../io/fs/replace-file.ts'
import {
  SIGNED_CATALOG_FORMAT,
  CatalogSyncResponse,
  type Catalog,
  type CatalogCache,
  type CatalogNode,
  type CatalogToken,
  type EndpointUrls,
  type SignedByRoot,
  type CatalogSyncRequest,
} from '../../wire/caches/cache-catalog.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { verifySignedObject, type SignedObjectFormat } from '../../wire/core/signed-object.ts'
import { readCertificate } from '../../wire/trust/certificate.ts'
import type { TrustState } from '../../wire/trust/trust-state.ts'
import { callRoute, type AskJson } from '../../wire/routes/route-call.ts'
import { SerialQueue } from '../../io/async/serial-queue.ts'

const RETRY = { firstMs: 2_000, maxMs: 5_000 }
/** Timeout for a catalog refresh that a client triggers. Such refreshes are at least `REFRESH_GAP_MS` apart. */
const REFRESH_MS_MAX = 2_000
const REFRESH_GAP_MS = 200
/** How long clients wait for the root after startup before the catalog on disk is used. */
const FIRST_SYNC_MS = 3_000

/** A catalog, indexed for look-ups. */
export interface IndexedCacheCatalog {
  readonly signed: Uint8Array
  readonly root: string
  readonly version: number
  readonly rulesVersion: number
  readonly byName: ReadonlyMap<string, CatalogCache>
  readonly byId: ReadonlyMap<string, CatalogCache>
  readonly tokens: ReadonlyMap<Digest, CatalogToken>
  readonly nodes: ReadonlyMap<string, CatalogNode>
}

interface FollowerDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly tasks: BackgroundTasks
  /** The trust state. Undefined on a node that joined without a certificate and trusts its parent. */
  readonly trustState: TrustState | undefined
  /** Sends an API request to the root as this node. */
  readonly ask: AskJson
}

export class CacheCatalogPoller implements AsyncDisposable {
  /** Whether the root has sent a catalog newer than the copy on disk. Every root restart issues a new catalog. */
  hasSynced = false
  readonly #deps: FollowerDeps
  readonly #file: string
  readonly #selfId: string
  readonly #lifetime = new AbortController()
  readonly #synced: ConditionVariable
  #unconfirmedUntilMs = -Infinity
  #current: IndexedCacheCatalog | undefined
  #endpoint: () => EndpointUrls | undefined = () => undefined
  #onChange: () => Promise<void> = async () => undefined
  #following: BackgroundTask | undefined
  /** Whether a long poll is pending at the root, which means that the local catalog is current. */
  #isWaiting = false
  #askedAtMs = -Infinity
  #refreshing: Promise<boolean> | undefined
  readonly #applied = new SerialQueue()

  constructor(deps: FollowerDeps, options: { readonly file: string; readonly selfId: string }) {
    this.#deps = deps
    this.#file = options.file
    this.#selfId = options.selfId
    this.#synced = new ConditionVariable(deps.clock)
    this.#current = this.#read()
  }

  get current(): IndexedCacheCatalog | undefined {
    return this.#current
  }

  /** This node as the catalog lists it; undefined if it is neither an endpoint nor a keeper. */
  get self(): CatalogNode | undefined {
    return this.#current?.nodes.get(this.#selfId)
  }

  get hasOtherIndex(): boolean {
    const { self } = this
    return this.#current?.nodes.values().some((node) => node.hasIndex && node !== self) === true
  }

  /** Registers the callbacks. A catalog is acknowledged to the root once `onChange` has resolved. */
  connect(to: {
    readonly endpoint: () => EndpointUrls | undefined
    readonly onChange: () => Promise<void>
  }): void {
    this.#endpoint = to.endpoint
    this.#onChange = to.onChange
  }

  follow(): void {
    if (this.#following !== undefined || this.#lifetime.signal.aborted) return
    if (this.#current !== undefined)
      this.#unconfirmedUntilMs = this.#deps.clock.nowMs() + FIRST_SYNC_MS
    this.#following = this.#deps.tasks.start('cache-catalog', () => this.#poll(), {
      backoff: RETRY,
      isExpected: (error) => isPeerUnavailable(error) || hasCode(error, 'MESH0603'),
    })
  }

  /** Waits briefly for the root's first answer: the copy from the disk may have tokens that were revoked since. */
  async confirmed(): Promise<void> {
    const leftMs = this.#unconfirmedUntilMs - this.#deps.clock.nowMs()
    if (leftMs > 0) await this.#synced.wait(leftMs, this.#lifetime.signal)
  }

  /** Polls the root now. Call this when the node gets a new parent. */
  wake(): void {
    this.#following?.retryNow()
  }

  /**
   * Refreshes the catalog when a client names an unknown cache or token. Returns false if the root is unavailable, or
   * was already queried within `ageMsMax`.
   */
  async refresh(ageMsMax = 0): Promise<boolean> {
    if (this.#isWaiting) return true
    const isRecent = this.#deps.clock.nowMs() - this.#askedAtMs < ageMsMax
    if (isRecent && this.#refreshing === undefined) return false
    return await (this.#refreshing ??= this.#refresh().finally(
      () => (this.#refreshing = undefined),
    ))
  }

  async #refresh(): Promise<boolean> {
    const { clock } = this.#deps
    const late = (): Error => new Error('the root is slow')
    using limit = deadline(clock, REFRESH_MS_MAX, late, this.#lifetime.signal)
    try {
      const gapMs = this.#askedAtMs + REFRESH_GAP_MS - clock.nowMs()
      if (gapMs > 0) await sleep(clock, gapMs, limit.signal)
      await raceWithAbort(this.#sync({ mayWait: false }), limit.signal)
      return true
    } catch {
      return false
    }
  }

  async #poll(): Promise<number> {
    try {
      const againMs = await this.#sync({ mayWait: this.#isWaiting })
      this.#isWaiting = againMs === 0
      return againMs
    } catch (error) {
      this.#isWaiting = false
      throw error
    }
  }

  async #sync({ mayWait }: { readonly mayWait: boolean }): Promise<number> {
    const { clock, ask } = this.#deps
    const endpoint = this.#endpoint()
    const { version = 0, signed } = this.#current ?? {}
    const order: CatalogSyncRequest = {
      node: this.#selfId,
      version,
      mayWait,
      ...(endpoint && { endpoint }),
    }
    this.#askedAtMs = clock.nowMs()
    await this.#applied.settled()
    const send = (more: Partial<CatalogSyncRequest>): Promise<CatalogSyncResponse> =>
      callRoute(ask, 'POST /api/cache-sync', CatalogSyncResponse, { body: { ...order, ...more } })
    const first = await send({})
    const { catalog, againMs } =
      first.wantsOwn && signed ? await send({ own: Buffer.from(signed).toString('base64') }) : first
    if (catalog !== undefined) await this.take(Buffer.from(catalog, 'base64'))
    this.#unconfirmedUntilMs = -Infinity
    this.#synced.ring()
    return againMs
  }

  /** Applies a catalog received from any node, if it is newer. Throws if the root did not sign it. */
  async take(signed: Uint8Array): Promise<void> {
    const catalog = indexed(signed, this.openSigned(SIGNED_CATALOG_FORMAT, signed))
    if (catalog.version <= (this.#current?.version ?? 0) || this.#lifetime.signal.aborted) return
    // A standalone node without caches does not write the catalog to disk.
    const isKept = [catalog, this.#current].some(
      (one) => one && (one.byId.size + one.tokens.size > 0 || one.nodes.size > 1),
    )
    this.#current = catalog
    this.hasSynced = true
    await this.#applied.run(async () => {
      const done = await Promise.allSettled([isKept && this.#write(signed), this.#onChange()])
      for (const one of done)
        if (one.status === 'rejected')
          this.#deps.log.warn({ err: one.reason }, 'the catalog of caches was not fully applied')
    })
  }

  /** Verifies and decodes a catalog or grant that the root signed. Throws MESH0210, MESH0603 and certificate errors. */
  openSigned<T extends SignedByRoot>(kind: SignedObjectFormat<T>, signed: Uint8Array): T {
    const { trustState, clock } = this.#deps
    const said = verifySignedObject(kind, signed)
    const { certificate, root } = said
    if (trustState === undefined) return said
    if (certificate && trustState.admit(certificate, root, clock.wallMs()).roles.includes('root'))
      return said
    throw new MeshError('MESH0603', `${kind.what} is signed by ${root}, which is not the root`)
  }

  async #write(signed: Uint8Array): Promise<void> {
    mkdirSync(dirname(this.#file), { recursive: true, mode: 0o700 })
    await replaceFileAsync(this.#file, signed, 0o600)
  }

  /** Reads the catalog from disk. Ignores certificate expiry, which may have happened while this node was down. */
  #read(): IndexedCacheCatalog | undefined {
    const { trustState, log } = this.#deps
    try {
      const signed = readFileSync(this.#file)
      const catalog = verifySignedObject(SIGNED_CATALOG_FORMAT, signed)
      const mesh = catalog.certificate && readCertificate(catalog.certificate).mesh
      return trustState === undefined || mesh === trustState.mesh
        ? indexed(signed, catalog)
        : undefined
    } catch (error) {
      if (!hasCode(error, 'ENOENT')) log.warn({ err: error }, 'the catalog of caches is read anew')
      return undefined
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#following?.stop()
    this.#lifetime.abort(new MeshError('MESH0108', 'the node is stopping'))
    await this.#applied.settled()
  }
}

function indexed(signed: Uint8Array, catalog: Catalog): IndexedCacheCatalog {
  const { root, version, rulesVersion, caches, tokens, nodes } = catalog
  return {
    signed,
    root,
    version,
    rulesVersion,
    byName: new Map(caches.map((cache) => [cache.name, cache])),
    byId: new Map(caches.map((cache) => [cache.id, cache])),
    tokens: new Map(tokens.map((token) => [token.digest, token])),
    nodes: new Map(nodes.map((node) => [node.record.peerId, node])),
  }
}
