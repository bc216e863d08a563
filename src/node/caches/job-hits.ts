/**
 * Finds cache hits without the root. Results that depend on a worker's userland are excluded, since only the root knows
 * whether any worker still has that userland. So are those of another revision of the sandbox.
 */
import { hasPrivateResult } from '../../scheduler/state/credentials.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { findIncompleteEntries } from '../../store/incomplete-entries.ts'
import type { ActionCache } from '../../store/results/action-cache.ts'
import type { CacheEntry } from '../../wire/caches/cache-messages.ts'
import type { CacheLookupRequest, CacheLookupResponse } from '../../wire/jobs/cache-hits.ts'
import { jobKey, type Derivation, type ResolvedDerivation } from '../../wire/jobs/derivation.ts'
import { resolveDerivation, needsRootScheduling } from '../../wire/jobs/derivation-fields.ts'
import type { ActionResult } from '../../wire/jobs/result.ts'
import type { TrustState } from '../../wire/trust/trust-state.ts'
import { blobOf, type Entry } from '../../wire/core/tree.ts'
import type { BlobTransfers } from '../blobs/blobs.ts'
import type { Principal } from '../trust/caller-authenticator.ts'
import { requiresVm } from '../trust/vm-policy.ts'
import type { LazyCaches } from './lazy-caches.ts'
import { dependsOnSandbox, IMAGE_SANDBOX_REVISION } from '../../wire/jobs/sandbox-revision.ts'
import { findSandboxRevision } from '../../wire/jobs/action.ts'

export interface FetchCacheHitsDeps {
  readonly store: FsBlobStore
  readonly blobs: BlobTransfers
  readonly caches: LazyCaches
  readonly trustState: TrustState | undefined
}

/** Fetches the outputs of the hits from the keepers. A result whose outputs they lack is a miss. */
export async function fetchCacheHits(
  deps: FetchCacheHitsDeps,
  { derivations, indexOnly }: CacheLookupRequest,
  by: Principal,
  signal: AbortSignal,
): Promise<CacheLookupResponse> {
  const { actions, cacheSet } = deps.caches.index
  const hits = await hitsOf(
    { actions, trustState: deps.trustState },
    derivations,
    by,
    async (jobs) =>
      cacheSet.isRoot || cacheSet.isReplica()
        ? undefined
        : await (await deps.caches.get()).remote.resultsOf(jobs),
  )
  if (indexOnly === true) return { outputs: hits.map((hit) => hit?.outputs ?? null) }
  const wanted = await findIncompleteEntries(
    deps.store,
    hits.flatMap((hit) => Object.values(hit?.outputs ?? {})),
  )
  const lacking = new Set(
    (await fetchOutputs(deps, wanted, signal)).map((entry) => blobOf(entry)?.digest),
  )
  const isWhole = ({ outputs }: ActionResult): boolean =>
    Object.values(outputs).every((entry) => !lacking.has(blobOf(entry)?.digest))
  return { outputs: hits.map((hit) => (hit && isWhole(hit) ? hit.outputs : null)) }
}

/** Fetches the outputs from other cache nodes, and returns the outputs that are still incomplete. */
async function fetchOutputs(
  { caches, store, blobs }: FetchCacheHitsDeps,
  wanted: readonly Entry[],
  signal: AbortSignal,
): Promise<Entry[]> {
  if (wanted.length === 0) return []
  const { peers } = await caches.get()
  await peers.gather(wanted.flatMap((entry) => blobOf(entry) ?? []))
  const trees = wanted.filter((entry) => entry.kind === 'dir' && store.isListed(entry.digest))
  const records = peers.connected.map(({ node }) => node.record)
  const unconfirmed = new Set(wanted)
  await Promise.allSettled(
    trees.map(async (tree) => {
      await blobs.obtain([tree], { peers: records, signal })
      unconfirmed.delete(tree)
    }),
  )
  return findIncompleteEntries(store, [...unconfirmed])
}

/** Returns a cache hit or undefined for each derivation, without checking that the outputs still exist. */
export async function hitsOf(
  {
    actions,
    trustState,
  }: { readonly actions: ActionCache; readonly trustState: TrustState | undefined },
  derivations: readonly Derivation[],
  { user, tags }: Pick<Principal, 'user' | 'tags'>,
  askReplica?: (jobs: ResolvedDerivation[]) => Promise<CacheEntry[] | undefined>,
): Promise<(ActionResult | undefined)[]> {
  const isRestricted =
    (trustState?.policy?.agree ?? 1) > 1 || requiresVm(trustState?.vmPolicy, user, () => tags)
  const jobs = derivations.map((derivation) =>
    isRestricted ? undefined : cacheableJob(derivation),
  )
  const keys = jobs.map((job) => job && jobKey(job))
  const received = await askReplica?.(jobs.filter((job) => job !== undefined))
  const found = await actions.resultsOf(
    keys.filter((key) => key !== undefined),
    received,
  )
  return jobs.map((job, at) => {
    const key = keys[at]
    return job && key && found.get(key)?.find(({ result }) => isValidAnywhere(job, result))?.result
  })
}

function isValidAnywhere(
  job: ResolvedDerivation,
  { userland, builder, action }: ActionResult,
): boolean {
  if (builder.isolation !== 'image' || !dependsOnSandbox(job)) return userland === null
  return findSandboxRevision(job, builder, action) === IMAGE_SANDBOX_REVISION
}

function cacheableJob(derivation: Derivation): ResolvedDerivation | undefined {
  return needsRootScheduling(derivation) || hasPrivateResult(derivation)
    ? undefined
    : resolveDerivation(derivation, () => undefined)
}
