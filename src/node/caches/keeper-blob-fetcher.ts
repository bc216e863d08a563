/** Downloads the blobs that a keeper lacks for a batch of entries: values of named caches, and outputs of results. */
import { deadline, type Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import type { BlobTransfers } from '../blobs/blobs.ts'
import type { MissingCopies } from '../blobs/copy-goal.ts'
import {
  failedCopiesOf,
  type CopyFailure,
  downloadCopier,
  type FailedCopy,
  type CopyBlobsFunction,
} from '../blobs/copy-routes.ts'
import type { Replicator } from '../blobs/replicator.ts'
import {
  bucketHolder,
  findUnconfirmed,
  storeHolder,
  type BucketCopies,
  type CopyHolder,
} from '../blobs/verified-copies.ts'
import type { CachePeers } from './cache-peers.ts'
import { LackingCopies, type WantedCopy } from './lacking-copies.ts'
import type { BlobFetchPass } from './keeper-blob-sync.ts'

const NO_SOURCE: CopyFailure = { problem: 'no connected node has it', cause: 'no source' }
/** Number of trees in one download. */
const TREES_AT_ONCE = 16
const HOLDERS_AT_ONCE = 4
/** A worker that is busy with builds answers late, and an early second request would make it send each output twice. */
const HEDGE_MS = 2_000
const ASK_MS = 5_000
/** How long downloads from an output's listed holders may fail before the output counts as unavailable. */
const NOT_GIVEN_MS = 60_000
/** How long a worker is expected to have an output that it built. */
const AT_BUILDER_MS = 3_600_000

export interface WantedOutput extends WantedCopy {
  readonly builder: string | undefined
}

export interface KeeperBlobFetcherDeps {
  readonly clock: Clock
  readonly store: FsBlobStore
  readonly replicator: Replicator
  readonly peers: Pick<CachePeers, 'gather'>
  readonly blobs: Pick<BlobTransfers, 'obtain'> & {
    readonly index: Pick<BlobTransfers['index'], 'locate' | 'recordsOf'>
  }
  readonly bucket?: { readonly reader: BucketCopies } | undefined
}

export class KeeperBlobFetcher {
  readonly #deps: KeeperBlobFetcherDeps
  readonly lacking: LackingCopies
  readonly #bucket: CopyHolder

  constructor(deps: KeeperBlobFetcherDeps) {
    this.#deps = deps
    this.lacking = new LackingCopies(deps.store)
    this.#bucket = bucketHolder(deps.bucket?.reader)
  }

  /** Fetches cache values from peers, without the root. The cache quotas bound the disk space used. */
  async fetchValues(
    values: readonly WantedCopy[],
    pass: BlobFetchPass,
    signal: AbortSignal,
  ): Promise<MissingCopies> {
    const { replicator, peers, store } = this.#deps
    const route: CopyBlobsFunction = async (entries) => {
      const refs = entries.filter((entry) => entry.kind !== 'symlink')
      await peers.gather(refs)
      return failedCopiesOf(
        await findUnconfirmed(refs, [storeHolder(store), this.#bucket]),
        NO_SOURCE,
      )
    }
    const entries = await this.lacking.among(values, pass)
    return tally(await replicator.copy({ reason: 'cache', entries, route }, signal), pass)
  }

  /** Fetches outputs from other cache nodes (no root needed), then from holders in the blob index or from the builder. */
  async fetchOutputs(
    outputs: readonly WantedOutput[],
    pass: BlobFetchPass,
    signal: AbortSignal,
  ): Promise<MissingCopies> {
    // Key by kind too, since a file can have the same digest as a directory listing.
    const distinct = [
      ...new Map(outputs.map((one) => [one.entry.kind + one.entry.digest, one])).values(),
    ]
    const lacking = await this.lacking.among(distinct, pass)
    const missing = new Map<FailedCopy['entry'], FailedCopy>(
      lacking.map((entry) => [entry, { ...NO_SOURCE, entry }]),
    )
    if (missing.size === 0) return { waiting: 0 }
    const pull = async (
      some: readonly WantedOutput[],
      from: readonly PeerRecord[],
    ): Promise<void> => {
      for (const group of groupsOf(some)) {
        for (const { entry } of group) missing.delete(entry)
        for (const failed of await this.#pull(group, from, signal))
          missing.set(failed.entry, failed)
      }
    }
    const rest = (): WantedOutput[] => distinct.filter(({ entry }) => missing.has(entry))
    const gathering = this.#deps.peers.gather(lacking, (held, from) => {
      const digests = new Set(held.map(({ digest }) => digest))
      return pull(
        rest().filter(({ entry }) => digests.has(entry.digest)),
        [from],
      )
    })
    await raceWithAbort(gathering, signal)
    const saved = new Set(await this.#bucket.confirm(lacking))
    for (const entry of lacking) if (saved.has(entry.digest)) missing.delete(entry)
    await mapLimited(
      await this.#byHolders(rest(), pass, signal),
      HOLDERS_AT_ONCE,
      ({ some, from }) => pull(some, from),
    )
    return tally([...missing.values()], pass)
  }

  async #byHolders(
    outputs: readonly WantedOutput[],
    pass: BlobFetchPass,
    signal: AbortSignal,
  ): Promise<{ some: WantedOutput[]; from: PeerRecord[] }[]> {
    const { clock, blobs } = this.#deps
    const refs = outputs.map(({ entry: { digest } }) => ({ digest, size: 0 }))
    const { peers, providers } = await blobs.index.locate({ refs, entries: [], failed: [] }, signal)
    const indexed = new Map(providers)
    // For outputs missing from the index, ask the node that built them, unless they are old and may be evicted.
    const unknown = outputs.filter(
      (one) => !indexed.has(one.entry.digest) && (pass.kind === 'new' || this.#isRecent(one)),
    )
    const builderIds = [...new Set(unknown.flatMap(({ builder }) => builder ?? []))]
    using limit = deadline(
      clock,
      ASK_MS,
      () => new MeshError('MESH0120', 'the root did not answer'),
      signal,
    )
    const builders = await blobs.index.recordsOf(builderIds, limit.signal).catch(() => [])
    const groups = new Map<string, { some: WantedOutput[]; from: PeerRecord[] }>()
    for (const output of outputs) {
      const from =
        indexed.get(output.entry.digest)?.flatMap((at) => peers[at] ?? []) ??
        builders.filter(({ peerId }) => peerId === output.builder)
      if (from.length === 0) continue
      const key = from
        .map(({ peerId }) => peerId)
        .toSorted()
        .join()
      const group = groups.get(key) ?? { some: [], from }
      group.some.push(output)
      groups.set(key, group)
    }
    return [...groups.values()]
  }

  #pull(
    outputs: readonly WantedOutput[],
    from: readonly PeerRecord[],
    signal: AbortSignal,
  ): Promise<FailedCopy[]> {
    const { replicator, blobs } = this.#deps
    const route = downloadCopier(blobs, from, { hedgeMs: HEDGE_MS, optional: { earlierBytes: 0 } })
    const entries = outputs.map(({ entry }) => entry)
    return replicator.copy({ reason: 'output', entries, route }, signal)
  }

  #isRecent({ usedAtWallMs }: WantedOutput): boolean {
    return this.#deps.clock.wallMs() - usedAtWallMs < AT_BUILDER_MS
  }
}

function* groupsOf(outputs: readonly WantedOutput[]): Generator<WantedOutput[]> {
  const { file = [], dir = [] } = Object.groupBy(outputs, ({ entry }) => entry.kind)
  if (file.length > 0) yield file
  for (let at = 0; at < dir.length; at += TREES_AT_ONCE) yield dir.slice(at, at + TREES_AT_ONCE)
}

function tally(missing: readonly FailedCopy[], { failedForMs }: BlobFetchPass): MissingCopies {
  const failed = missing.filter(
    ({ cause }) => cause !== 'no source' && !(cause === 'not given' && failedForMs >= NOT_GIVEN_MS),
  )
  return {
    waiting: failed.length,
    unavailable: missing.length - failed.length,
    problem: failed[0]?.problem,
  }
}
