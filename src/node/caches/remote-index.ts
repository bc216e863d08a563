/** Gives a node without a replica access to the cache index, through calls to a node that has one. */
import type * as z from 'zod'
import type { Clock } from '../../base/clock.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import {
  CACHE_ITEMS_MAX,
  EntriesResponse,
  FindValuesResponse,
  type CacheEntry,
  PutValuesResponse,
  type CacheCall,
  type Credential,
  type KeyedValue,
} from '../../wire/caches/cache-messages.ts'
import { encodeJob, type ResolvedDerivation } from '../../wire/jobs/derivation.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import type { CachePeers } from './cache-peers.ts'
import { withTransferTimeout, TRANSFER_WAIT_MS_MAX } from './transfer-timeout.ts'

/** Call timeout, slightly longer than the remote node's own transfer timeout. */
const ANSWER_MS = TRANSFER_WAIT_MS_MAX + 5_000

interface RemoteDeps {
  readonly clock: Clock
  readonly store: Pick<BlobStore, 'missing'>
  readonly peers: Pick<CachePeers, 'firstConnected' | 'gather'>
  readonly self: () => PeerRecord
}

interface Asker {
  readonly cache: string
  readonly credential: Credential
}

export class RemoteIndex {
  readonly #deps: RemoteDeps

  constructor(deps: RemoteDeps) {
    this.#deps = deps
  }

  async find(
    asker: Asker,
    keys: readonly Digest[],
    { isRead }: { readonly isRead: boolean },
  ): Promise<(KeyedValue | undefined)[]> {
    const { clock, store, peers, self } = this.#deps
    const found = new Map<Digest, KeyedValue>()
    for (let at = 0; at < keys.length; at += CACHE_ITEMS_MAX) {
      const some = keys.slice(at, at + CACHE_ITEMS_MAX)
      const { values } = await this.#call(
        { method: 'find', ...asker, from: self(), keys: some },
        FindValuesResponse,
      )
      for (const value of values) found.set(value.key, value)
    }
    const missing = isRead ? await store.missing([...found.values()].map(({ blob }) => blob)) : []
    if (
      missing.length > 0 &&
      (await withTransferTimeout(clock, missing, peers.gather(missing))) < missing.length
    )
      throw new MeshError('MESH0501', 'no connected node has the value')
    return keys.map((key) => found.get(key))
  }

  /** Returns unverified action cache entries for up to `CACHE_ITEMS_MAX` jobs. Throws MESH0505 if no keeper responds. */
  async resultsOf(jobs: readonly ResolvedDerivation[]): Promise<CacheEntry[]> {
    if (jobs.length === 0) return []
    return (await this.#call({ method: 'results', jobs: jobs.map(encodeJob) }, EntriesResponse))
      .entries
  }

  async put(asker: Asker, values: readonly KeyedValue[]): Promise<void> {
    for (let at = 0; at < values.length; at += CACHE_ITEMS_MAX) {
      const some = values.slice(at, at + CACHE_ITEMS_MAX)
      await this.#call(
        { method: 'put', ...asker, from: this.#deps.self(), values: some },
        PutValuesResponse,
      )
    }
  }

  /** Tries the replicas in turn. Closes the link to a slow replica, so that later clients do not wait for it. */
  async #call<T>(call: CacheCall, schema: z.ZodType<T>): Promise<T> {
    const { clock, peers } = this.#deps
    let failure: unknown = new MeshError('MESH0505', 'no node with the caches is connected', {
      hints: ['see which nodes have them: mesh cache show NAME'],
    })
    const blobs = call.method === 'put' ? call.values.map(({ blob }) => blob) : []
    for (const { link } of await peers.firstConnected(({ hasIndex }) => hasIndex)) {
      let isAnswered = false
      const answer = link.call(call, schema, ANSWER_MS).finally(() => (isAnswered = true))
      try {
        return await withTransferTimeout(clock, blobs, answer)
      } catch (error) {
        if (hasCode(error, 'MESH0211', 'MESH0603', 'MESH0607')) throw error
        failure = error
        if (isAnswered) continue
        // Keep the link for a put: the transfer of a large value continues, and the entry is stored when it ends.
        if (call.method !== 'put') link.close()
        break
      }
    }
    throw failure
  }
}
