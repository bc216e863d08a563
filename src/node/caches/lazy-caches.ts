/** Lazily opens a node's cache service, which most nodes never need. */
import { lazyResource } from '../../base/lazy-resource.ts'
import type { EndpointUrls } from '../../wire/caches/cache-catalog.ts'
import { CACHE_FRAME_BYTES_MAX } from '../../wire/caches/cache-messages.ts'
import { hasPermission } from '../../wire/trust/roles.ts'
import { CACHE_PROTOCOL } from '../../wire/work/work-messages.ts'
import type { Host } from '../links/libp2p-host.ts'
import type { CacheService, CacheServiceDeps } from './caches.ts'

/** Maximum number of streams per peer. A peer uses one, but may open another before the old one has closed. */
const STREAMS_MAX = 4

export interface LazyCaches extends AsyncDisposable {
  readonly catalog: CacheServiceDeps['catalog']
  readonly index: CacheServiceDeps['cacheIndex']
  readonly get: () => Promise<CacheService>
  readonly ifOpen: () => Promise<CacheService | undefined>
  /** Starts the keeper of a mesh's only store node. Without it, a Nix or Guix path stays on the worker that built it. */
  readonly keepOutputs: () => void
}

/** Sets up lazy opening of the caches, and starts following the root's catalog if this node may need it. */
export async function openLazyCaches(
  deps: CacheServiceDeps & {
    readonly host: Host
    readonly endpoint: () => EndpointUrls | undefined
  },
  options: { readonly isStore: boolean; readonly hasBucket: boolean },
): Promise<LazyCaches> {
  const { log, host, catalog, endpoint } = deps
  const { table, cacheSet, keepers } = deps.cacheIndex
  let opened: CacheService | undefined
  const { get, ifOpen } = lazyResource(async () => {
    const caches = (opened = new (await import('./caches.ts')).CacheService(deps))
    // An index that cannot be opened now is tried again with each call.
    await caches
      .apply()
      .catch((error: unknown) => log.warn({ err: error }, 'caches were not opened'))
    catalog.follow()
    return caches
  })
  let keepsOutputs = false
  const isNeeded = async (): Promise<boolean> => {
    const { self, current } = catalog
    if (current === undefined) return false
    const hasWork =
      keepsOutputs ||
      current.nodes.size > 1 ||
      current.byId.size > 0 ||
      options.hasBucket ||
      endpoint() !== undefined
    return (
      (self !== undefined && hasWork) || (await table.caches()).some((id) => !cacheSet.held.has(id))
    )
  }
  const onChange = async (): Promise<void> => {
    await (await ((await isNeeded()) ? get() : ifOpen()))?.apply()
    keepers.changed.ring()
  }
  const mayHaveOthers = (): boolean => !catalog.hasSynced || catalog.hasOtherIndex
  keepers.links = {
    isAlone: () =>
      mayHaveOthers() && opened?.peers.connected.some(({ node }) => node.hasIndex) !== true,
    async ahead() {
      if (!hasPermission(deps.authenticator.node.roles, 'readResults')) return []
      const caches = catalog.hasOtherIndex ? await get() : opened
      return caches?.ahead() ?? []
    },
    confirmWrites: async () => !mayHaveOthers() || ((await opened?.confirmWrites()) ?? false),
  }
  catalog.connect({ endpoint, onChange })
  const limits = { frameBytesMax: CACHE_FRAME_BYTES_MAX, streamsMax: STREAMS_MAX }
  await host.handle(CACHE_PROTOCOL, limits, (channel) => {
    get()
      .then((caches) => caches.serve(channel))
      .catch((error: unknown) => {
        log.warn({ err: error }, 'a node that asked for caches was not served')
        channel.close()
      })
  })
  await onChange().catch((error: unknown) => log.warn({ err: error }, 'caches were not opened'))
  // A node that submits builds fetches the list of keepers now, so that it can use them if the root goes offline.
  const isClient = hasPermission(deps.authenticator.node.roles, 'submit')
  if (options.isStore || isClient || cacheSet.isRoot || endpoint() !== undefined) catalog.follow()
  return {
    catalog,
    index: deps.cacheIndex,
    get,
    ifOpen,
    keepOutputs() {
      if (keepsOutputs || !options.isStore) return
      keepsOutputs = true
      deps.tasks.run('start-keeper', onChange)
    },
    async [Symbol.asyncDispose]() {
      await catalog[Symbol.asyncDispose]()
      await (await ifOpen())?.[Symbol.asyncDispose]()
    },
  }
}
