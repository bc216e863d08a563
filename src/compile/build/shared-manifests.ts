/**
 * Shares manifests, and the headers that a preprocessor has found, between machines through a named cache, if the mesh
 * has that cache (docs/compile-path.md). Any failure is a miss.
 */
import { hash } from 'node:crypto'
import * as z from 'zod'
import { deadline } from '../../base/clock.ts'
import { hasCode } from '../../base/errors.ts'
import type { Client, RequestOptions } from '../../client/api/client.ts'
import { CACHE_PATH } from '../../wire/caches/caches.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import {
  decrypt,
  encrypt,
  Manifest,
  ManifestEntries,
  type LazySplitKey,
  type ManifestMatch,
  type ResultPointer,
} from '../job/manifest.ts'
import type { Result } from '../job/result.ts'

const CACHE_NAME = 'mesh-cc'
const TIMEOUT_MS = 5_000
/** Results are not listed while this many writes are pending. */
const WRITES_MAX = 256

const Access = z.object({ mayWrite: z.boolean() })
type Access = z.infer<typeof Access>

const HeaderNames = z.array(z.string()).max(20_000)

/** `key` covers all that the scan has found for a compile. */
export interface SharedHeaders {
  find(key: Digest): Promise<readonly string[] | undefined>
  add(key: Digest, names: readonly string[]): void
}

/** As with a manifest, only a reader who has the compile's inputs can decrypt the entry. */
const headersEntryOf = (key: Digest): { readonly name: Digest; readonly cipherKey: Buffer } => ({
  name: sha256(`headers 1 ${key}`),
  cipherKey: hash('sha256', `names of headers ${key}`, 'buffer'),
})

interface Deps {
  readonly client: Client
  /** The scope of the manifests. None is used without one. */
  readonly stamp: () => Promise<string | undefined>
  readonly token: string | undefined
}

interface Fetched {
  readonly manifest: Manifest
  readonly entries: ManifestEntries
}

export class SharedManifests {
  readonly #deps: Deps
  readonly #fetched = new WeakMap<LazySplitKey, Promise<Fetched | undefined>>()
  readonly #writes = new Set<Promise<unknown>>()
  #access: Promise<Access | undefined> | undefined

  constructor(deps: Deps) {
    this.#deps = deps
  }

  /** Returns the entries whose inputs are unchanged here. Fetches the manifest once for each `split`. */
  async find(split: LazySplitKey): Promise<ManifestMatch[]> {
    const fetched = await this.#fetchOnce(split)
    return fetched === undefined ? [] : [...fetched.manifest.matchesIn(fetched.entries)]
  }

  /** Lists a result of the mesh in the background. Of two concurrent writers, one may lose its entry. */
  add(split: LazySplitKey, result: Result, pointer: ResultPointer): void {
    this.#inBackground(() => this.#write(split, result, pointer))
  }

  async findHeaders(key: Digest): Promise<readonly string[] | undefined> {
    if ((await this.#getAccess()) === undefined) return undefined
    const { name, cipherKey } = headersEntryOf(key)
    const sealed = await this.#call(z.string(), name).catch(() => undefined)
    return sealed === undefined ? undefined : decrypt(HeaderNames, sealed, cipherKey)
  }

  addHeaders(key: Digest, names: readonly string[]): void {
    this.#inBackground(async () => {
      if ((await this.#getAccess())?.mayWrite !== true) return
      const { name, cipherKey } = headersEntryOf(key)
      const sealed = encrypt(names, cipherKey, this.#deps.client.context.random)
      const body = Buffer.from(JSON.stringify(sealed))
      await this.#call(z.unknown(), name, { method: 'PUT', body })
    })
  }

  #inBackground(work: () => Promise<void>): void {
    if (this.#writes.size >= WRITES_MAX) return
    const write = work()
      .catch(() => undefined)
      .finally(() => this.#writes.delete(write))
    this.#writes.add(write)
  }

  async flush(): Promise<void> {
    await Promise.all(this.#writes)
  }

  async #write(split: LazySplitKey, result: Result, pointer: ResultPointer): Promise<void> {
    const fetched = await this.#fetchOnce(split)
    if (fetched === undefined || (await this.#access)?.mayWrite !== true) return
    const { manifest, entries } = fetched
    const extended = manifest.extend(entries, result, pointer, this.#deps.client.context.random)
    if (extended === undefined) return
    const body = Buffer.from(JSON.stringify(extended))
    await this.#call(z.unknown(), manifest.key, { method: 'PUT', body })
  }

  #fetchOnce(split: LazySplitKey): Promise<Fetched | undefined> {
    const fetched = this.#fetched.getOrInsertComputed(split, () =>
      this.#fetch(split).catch(() => undefined),
    )
    return fetched
  }

  async #getAccess(): Promise<Access | undefined> {
    const { client, token } = this.#deps
    // A named cache takes only bearer tokens from other machines.
    if (!client.isHere && token === undefined) return undefined
    return await (this.#access ??= this.#call(Access, '').catch(() => undefined))
  }

  async #fetch(split: LazySplitKey): Promise<Fetched | undefined> {
    const key = (await this.#getAccess()) && split()
    const scope = key && (await this.#deps.stamp())
    if (key === undefined || scope === undefined) return undefined
    const manifest = new Manifest(key, scope)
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
