/**
 * Finds existing store objects for one plan of `mesh submit`: in the mesh and its upstreams, then at the user's
 * substituters, then in the local store. That comes last, because workers download faster than a laptop uploads.
 */
import { lstatSync } from 'node:fs'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { keepAlive } from '../../base/keep-alive.ts'
import type { Client } from '../../client/api/client.ts'
import { UpstreamCacheClient } from '../../nix/upstreams.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import { parseNarInfo } from '../../nix/narinfo.ts'
import type { LocateStoreObjects, StoreObjectLocation } from '../../nix/object-plan.ts'
import { hashPartOfPath } from '../../nix/store-path.ts'
import {
  NixPathQueryResponse,
  OBJECTS_PER_QUERY_MAX,
  type NixPathQuery,
} from '../../wire/jobs/store-objects.ts'
import type { LocalNixStoreReader } from './local-objects.ts'
import type { LocalStore, Registration, SubstituterSettings } from './local-store.ts'
import { checkSubstituters, sortSubstituters } from './substituters.ts'

const LOOKUPS_AT_ONCE = 64
const NO_SUBSTITUTERS: SubstituterSettings = { urls: [], keys: [], fallback: false }
const NO_LOG = { warn: (): void => undefined, debug: (): void => undefined }

interface Deps {
  readonly client: Client
  readonly store: LocalStore
  readonly reader: LocalNixStoreReader
  /** Local prefix of store paths; usually empty. */
  readonly root: string
  /** Whether to build from source what a failing binary cache may have. */
  readonly fallback: boolean
  readonly warn: (text: string) => void
}

interface Substituters {
  readonly open: UpstreamCacheClient
  readonly privateUrls: readonly string[]
}

export class StoreObjectFinder implements AsyncDisposable {
  readonly #deps: Deps
  #settings: SubstituterSettings | undefined
  #substituters: Substituters | undefined

  constructor(deps: Deps) {
    this.#deps = deps
  }

  /** Throws MESH0504 if a binary cache fails, and one of the paths is nowhere else. */
  readonly find: LocateStoreObjects = async (paths) => {
    using _ = keepAlive()
    const found = new Map<string, StoreObjectLocation>()
    const rest = (): string[] => paths.filter((path) => !found.has(path))
    const failures: unknown[] = []
    const remember = (error: unknown): undefined => {
      if (!hasCode(error, 'MESH0504')) throw error
      failures.push(error)
    }
    const fallback = (): boolean => this.#deps.fallback || this.#settings?.fallback === true
    const fromNode = async (asked: readonly string[]): Promise<StoreObjectLocation[]> =>
      (await askNode(this.#deps.client, asked, fallback()).catch(remember)) ??
      askNode(this.#deps.client, asked, true)
    const fromPublic = async (asked: readonly string[]): Promise<StoreObjectLocation[]> => {
      const { open } = await this.#openSubstituters()
      const lookup = { fallback: fallback(), checksArchive: true }
      const infos = await mapLimited(asked, LOOKUPS_AT_ONCE, (path) =>
        open.find(hashPartOfPath(path), lookup).catch(remember),
      )
      return infos.flatMap((info) => (info ? { kind: 'cache', path: info.path, info } : []))
    }
    const fromStore = (asked: readonly string[]): Promise<StoreObjectLocation[]> =>
      this.#readLocal(asked)
    const fromPrivate = async (asked: readonly string[]): Promise<StoreObjectLocation[]> => {
      const { privateUrls } = await this.#openSubstituters()
      if (privateUrls.length === 0) return []
      await this.#substitute(asked, privateUrls).catch(remember)
      return fromStore(asked)
    }
    for (const source of [fromNode, fromPublic, fromStore, fromPrivate]) {
      for (const object of await source(rest())) found.set(object.path, object)
      if (rest().length === 0) return found
    }
    if (failures.length > 0 && !fallback()) throw failures[0]
    return found
  }

  async #openSubstituters(): Promise<Substituters> {
    if (this.#substituters !== undefined) return this.#substituters
    const { client, store, warn } = this.#deps
    this.#settings = await store.substituters().catch((error: unknown) => {
      if (!hasCode(error, 'ENOENT')) warn(`your substituters are not used: ${messageOf(error)}`)
      return NO_SUBSTITUTERS
    })
    const { urls, privateUrls } = await sortSubstituters(this.#settings.urls)
    const open = new UpstreamCacheClient(
      {
        clock: client.context.clock,
        log: NO_LOG,
        // Nix has a substituter by default, also on a site without internet access.
        onUnreachable: ({ message }) => warn(`${message}; this submission goes on without it`),
      },
      { urls, keys: this.#settings.keys },
    )
    return (this.#substituters = { open, privateUrls })
  }

  async #substitute(paths: readonly string[], urls: readonly string[]): Promise<void> {
    try {
      // Nix would build a `.drv` file instead of downloading it.
      await this.#deps.store.substitute?.(paths.filter((path) => !path.endsWith('.drv')))
      await checkSubstituters(urls)
    } catch (error) {
      throw new MeshError('MESH0504', `a substituter has failed: ${messageOf(error)}`, {
        hints: ['try again later, or build from source what it may have: mesh submit --fallback'],
      })
    }
  }

  async #readLocal(paths: readonly string[]): Promise<StoreObjectLocation[]> {
    const { store, reader, root, warn } = this.#deps
    const present = paths.filter((path) => lstatSync(root + path, { throwIfNoEntry: false }))
    if (present.length === 0) return []
    const valid = await store.registrations(present).catch((error: unknown): Registration[] => {
      warn(`the outputs in the local store are not used: ${messageOf(error)}`)
      return []
    })
    if (valid.length > 0)
      warn('some outputs come from the local store; their jobs only import them')
    return mapLimited(valid, 1, (registration) => reader.registered(root, registration))
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#substituters?.open[Symbol.asyncDispose]()
  }
}

async function askNode(
  client: Client,
  paths: readonly string[],
  fallback: boolean,
): Promise<StoreObjectLocation[]> {
  const found: StoreObjectLocation[] = []
  for (let at = 0; at < paths.length; at += OBJECTS_PER_QUERY_MAX) {
    const { objects } = await ask(client, {
      paths: paths.slice(at, at + OBJECTS_PER_QUERY_MAX),
      fallback,
    })
    for (const object of objects)
      if ('closure' in object) found.push({ kind: 'mesh', ...object })
      else {
        const info = parseNarInfo(object.info)
        if (info !== undefined) found.push({ kind: 'cache', path: object.path, info })
      }
  }
  return found
}

async function ask(client: Client, query: NixPathQuery): Promise<NixPathQueryResponse> {
  try {
    // The node downloads the objects of a private upstream before it answers.
    return await client.send(NixPathQueryResponse, 'POST', '/api/nix/objects', query, {
      isLong: true,
    })
  } catch (error) {
    // An older daemon lacks this endpoint, so everything is built.
    if (error instanceof MeshError && error.code === 'MESH0601') return { objects: [] }
    throw error
  }
}
