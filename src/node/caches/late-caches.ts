/** Opens a node's side of the named caches when it is first needed. Most nodes never serve one. */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { onDemand } from '../../base/on-demand.ts'
import type { EndpointUrls } from '../../wire/cache-catalog.ts'
import { CACHE_FRAME_BYTES_MAX } from '../../wire/cache-messages.ts'
import { CACHE_PROTOCOL } from '../../wire/work-messages.ts'
import type { Host } from '../links/libp2p-host.ts'
import type { Caches, CachesDeps } from './caches.ts'

/** A node opens one stream to another, and a second one while the first is dying. */
const STREAMS_MAX = 4

export interface LateCaches extends AsyncDisposable {
  readonly catalog: CachesDeps['catalog']
  readonly get: () => Promise<Caches>
  /** Opens nothing. */
  readonly ifOpen: () => Promise<Caches | undefined>
}

/** `directory` is that of the catalog. The root is asked from now on if this node may be needed for caches. */
export async function openLateCaches(
  deps: CachesDeps & { readonly host: Host; readonly endpoint: () => EndpointUrls | undefined },
  options: { readonly directory: string; readonly isStore: boolean },
): Promise<LateCaches> {
  const { log, host, catalog, endpoint } = deps
  const directory = join(options.directory, 'index')
  const { get, ifOpen } = onDemand(async () => {
    const caches = new (await import('./caches.ts')).Caches(deps, { directory })
    // An index that cannot be opened now is tried again with each call.
    await caches
      .apply()
      .catch((error: unknown) => log.warn({ err: error }, 'caches were not opened'))
    catalog.follow()
    return caches
  })
  const onChange = async (): Promise<void> => {
    const isNeeded = catalog.self !== undefined || existsSync(directory)
    await (await (isNeeded ? get() : ifOpen()))?.apply()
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
  if (options.isStore || endpoint() !== undefined) catalog.follow()
  return {
    catalog,
    get,
    ifOpen,
    async [Symbol.asyncDispose]() {
      await catalog[Symbol.asyncDispose]()
      await (await ifOpen())?.[Symbol.asyncDispose]()
    },
  }
}
