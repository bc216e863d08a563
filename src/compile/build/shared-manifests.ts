/** Shares manifests between machines through a named cache, if the mesh has that cache (ADR 37). Any failure is a miss. */
import * as z from 'zod'
import { deadline } from '../../base/clock.ts'
import { hasCode } from '../../base/errors.ts'
import type { Client, RequestOptions } from '../../client/api/client.ts'
import { CACHE_PATH } from '../../wire/caches/caches.ts'
import {
  Manifest,
  ManifestEntries,
  type ManifestMatch,
  type ResultPointer,
  type SplitKey,
} from '../job/manifest.ts'
import type { Result } from '../job/result.ts'
import type { InvalidationStampFetcher } from './invalidation-stamp.ts'

const CACHE_NAME = 'mesh-cc'
const TIMEOUT_MS = 5_000
/** Results are not listed while this many writes are pending. */
const WRITES_MAX = 256

const Access = z.object({ mayWrite: z.boolean() })
type Access = z.infer<typeof Access>

interface Deps {
  readonly client: Client
  readonly stamp: InvalidationStampFetcher
  readonly token: string | undefined
}

interface Fetched {
  readonly manifest: Manifest
  readonly entries: ManifestEntries
}

export class SharedManifests {
  readonly #deps: Deps
  readonly #fetched = new WeakMap<SplitKey, Promise<Fetched | undefined>>()
  readonly #writes = new Set<Promise<unknown>>()
  #access: Promise<Access | undefined> | undefined

  constructor(deps: Deps) {
    this.#deps = deps
  }

  /** Returns the entries whose inputs are unchanged here. Fetches the manifest once for each `split`. */
  async find(split: SplitKey): Promise<ManifestMatch[]> {
    const fetched = await this.#fetchOnce(split)
    return fetched === undefined ? [] : [...fetched.manifest.matchesIn(fetched.entries)]
  }

  /** Lists a result of the mesh in the background. Of two concurrent writers, one may lose its entry. */
  add(split: SplitKey, result: Result, pointer: ResultPointer): void {
    if (this.#writes.size >= WRITES_MAX) return
    const write = this.#write(split, result, pointer)
      .catch(() => undefined)
      .finally(() => this.#writes.delete(write))
    this.#writes.add(write)
  }

  async flush(): Promise<void> {
    await Promise.all(this.#writes)
  }

  async #write(split: SplitKey, result: Result, pointer: ResultPointer): Promise<void> {
    const fetched = await this.#fetchOnce(split)
    if (fetched === undefined || (await this.#access)?.mayWrite !== true) return
    const { manifest, entries } = fetched
    const extended = manifest.extend(entries, result, pointer, this.#deps.client.context.random)
    if (extended === undefined) return
    const body = Buffer.from(JSON.stringify(extended))
    await this.#call(z.unknown(), manifest.key, { method: 'PUT', body })
  }

  #fetchOnce(split: SplitKey): Promise<Fetched | undefined> {
    const fetched = this.#fetched.get(split) ?? this.#fetch(split).catch(() => undefined)
    this.#fetched.set(split, fetched)
    return fetched
  }

  async #fetch(split: SplitKey): Promise<Fetched | undefined> {
    const { client, token, stamp } = this.#deps
    // A named cache takes only bearer tokens from other machines.
    if (!client.isHere && token === undefined) return undefined
    if ((await (this.#access ??= this.#call(Access, '').catch(() => undefined))) === undefined)
      return undefined
    // An invalidation makes all earlier manifests unreachable, and a build that saw both stamps uses none.
    const scope = await stamp.current()
    if (scope === undefined || scope !== (await stamp.first())) return undefined
    const manifest = new Manifest(split, scope)
    const entries = await this.#call(ManifestEntries, manifest.key).catch((error: unknown) => {
      // The manifest is absent or malformed.
      if (hasCode(error, 'MESH0601', 'MESH0121')) return []
      throw error
    })
    return { manifest, entries }
  }

  async #call<T>(schema: z.ZodType<T>, key: string, options: RequestOptions = {}): Promise<T> {
    const { client, token } = this.#deps
    using limit = deadline(client.context.clock, TIMEOUT_MS, () => new Error('the cache is slow'))
    return await client.json(schema, `${CACHE_PATH}${CACHE_NAME}/${key}`, {
      ...options,
      token,
      isTriedOnce: true,
      signal: limit.signal,
    })
  }
}
