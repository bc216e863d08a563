/** Registers a keeper's replication goals. Values and outputs have separate goals, since writes wait for values. */
import type { ConditionVariable } from '../../io/async/condition-variable.ts'
import { blobsReferencedBy } from '../../store/caches/built-in.ts'
import type { EntryTable } from '../../store/caches/entry-table.ts'
import { retainedToBlobEntry } from '../../store/incomplete-entries.ts'
import type { CacheEntry } from '../../wire/caches/cache-messages.ts'
import { COPY_BATCH_DELAY_MS } from '../blobs/copy-goal.ts'
import type { CachePeers } from './cache-peers.ts'
import type { CacheCatalogPoller } from './cache-catalog-poller.ts'
import { KeeperBlobSync } from './keeper-blob-sync.ts'
import {
  KeeperBlobFetcher,
  type KeeperBlobFetcherDeps,
  type WantedOutput,
} from './keeper-blob-fetcher.ts'

export interface Keeper extends AsyncDisposable {
  /** Change log position up to which this node has all blobs, except blobs that no connected node has. */
  readonly position: number
  /** Why values of named caches were not copied. */
  readonly problem: string | undefined
  onCatalog(): void
  /** Waits up to `limitMs` until this node has the values of all current named cache entries. */
  untilCopied(limitMs: number): Promise<void>
}

interface KeeperDeps extends KeeperBlobFetcherDeps {
  readonly table: EntryTable
  readonly peers: CachePeers
  readonly catalog: Pick<CacheCatalogPoller, 'self' | 'current'>
  /** Signalled when the change log grows. */
  readonly grown: ConditionVariable
  readonly onChange: () => void
}

export function openKeeper(deps: KeeperDeps): Keeper {
  const { store, peers, catalog, grown } = deps
  const stack = new AsyncDisposableStack()
  const blobFetcher = new KeeperBlobFetcher(deps)
  const hasNamedCaches = (): boolean => (catalog.current?.byId.size ?? 0) > 0
  const common = {
    ...deps,
    isKeeper: () => catalog.self?.isKeeper === true,
    isPeerOffline: () => peers.unreached.length > 0,
  }
  const values = new KeeperBlobSync(common, {
    reason: 'cache',
    mark: 'copied',
    gatherMs: () => (hasNamedCaches() ? undefined : COPY_BATCH_DELAY_MS),
    fetch: (entries, pass, signal) =>
      blobFetcher.fetchValues(
        entries.flatMap(({ inline, blob, usedAtWallMs }) =>
          inline === undefined
            ? { entry: retainedToBlobEntry({ ...blob, kind: 'file' }), usedAtWallMs }
            : [],
        ),
        pass,
        signal,
      ),
  })
  const outputs = new KeeperBlobSync(common, {
    reason: 'output',
    mark: 'outputs copied',
    gatherMs: () => COPY_BATCH_DELAY_MS,
    fetch: (entries, pass, signal) =>
      blobFetcher.fetchOutputs(entries.flatMap(outputsOf), pass, signal),
  })
  stack.use(
    store.onGone(({ digests, reason }) =>
      blobFetcher.lacking.onGone(digests, { isDamaged: reason === 'damaged' }),
    ),
  )
  // Copies that were refused for lack of space need not wait for their backoff.
  stack.use(
    store.onSpace(({ state }) => (state === 'ok' ? deps.replicator.nodesChanged() : undefined)),
  )
  for (const goal of [values, outputs]) {
    stack.use(goal)
    stack.use(grown.onRing(() => goal.logGrew()))
    stack.use(store.onGone(({ reason }) => (reason === 'damaged' ? goal.auditNow() : undefined)))
  }
  return {
    get position() {
      return Math.min(values.copiedUpTo, outputs.copiedUpTo)
    },
    get problem() {
      return values.shortfall.problem
    },
    onCatalog() {
      values.logGrew()
      deps.replicator.nodesChanged()
    },
    async untilCopied(limitMs) {
      if (hasNamedCaches()) await values.untilTried(limitMs)
    },
    [Symbol.asyncDispose]: () => stack.disposeAsync(),
  }
}

function outputsOf(entry: CacheEntry): WantedOutput[] {
  if (entry.inline === undefined) return []
  const { blobs, builder } = blobsReferencedBy(entry)
  return blobs.map((blob) => ({
    entry: retainedToBlobEntry(blob),
    builder,
    usedAtWallMs: entry.usedAtWallMs,
  }))
}
