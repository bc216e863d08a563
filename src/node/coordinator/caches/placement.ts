/**
 * Chooses the nodes that serve the caches. Pure. Every endpoint that may hold caches has a replica of the index. Two
 * keepers also store all values. A keeper that is replaced stays one until its successors have copied its entries.
 */
import { CACHE_NODES_MAX, type EndpointUrls } from '../../../wire/caches/cache-catalog.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import type { StoredCacheNode } from './cache-registry.ts'

export const KEEPER_COUNT = 2
/** Delay before replacing a keeper that announced its shutdown; long enough for a restart or upgrade. */
export const REPLACE_STOPPED_KEEPER_MS = 10 * 60_000
/** Delay before replacing a keeper that went offline unannounced. */
export const REPLACE_LOST_KEEPER_MS = 30_000
const SUCCESSOR_MS = 60_000
/** Time that an offline node stays in the catalog, since it may return with entries that no other node has. */
export const FORGET_OFFLINE_NODE_MS = 7 * 24 * 3600_000
/** Time after the root's start in which it drops no offline node: the whole mesh may have been off for weeks. */
const RETURN_MS = 12 * 3600_000

/** A connected node that has requested the catalog. */
export interface CacheNodeCandidate {
  readonly record: PeerRecord
  readonly endpoint: EndpointUrls | undefined
  /** Whether the node's roles and tags allow it to hold caches. */
  readonly mayHold: boolean
  readonly isRoot: boolean
  readonly sinceWallMs?: number
  readonly hasBucket?: boolean
  /** Whether other machines can dial the node. */
  readonly isReachable: boolean
  /** Peer ids of the nodes whose entries and values this node has copied. */
  readonly copiedFrom: readonly string[]
  /** Set while the node shuts down; 'for good' if the node is ephemeral. */
  readonly leaves?: 'for now' | 'for good'
}

/** Ranks a candidate: endpoints first, since they serve values, and the root late, to keep it off the data path. */
function rankOf({ record, endpoint, isRoot, isReachable }: CacheNodeCandidate): number {
  if (endpoint !== undefined) return 0
  if (!isReachable) return 4
  return isRoot ? 3 : record.roles.includes('worker') ? 2 : 1
}

/** Returns the nodes eligible as keepers, best first. Ties keep the order of `nodes`. */
export function rankedKeepers(
  nodes: readonly StoredCacheNode[],
  candidates: ReadonlyMap<string, CacheNodeCandidate>,
): CacheNodeCandidate[] {
  const keepers = nodes.flatMap(({ isKeeper, record }) =>
    isKeeper ? (candidates.get(record.peerId) ?? []) : [],
  )
  const ranked = [...new Set([...keepers, ...candidates.values()])]
    .filter(({ mayHold, leaves }) => mayHold && leaves === undefined)
    .toSorted((a, b) => rankOf(a) - rankOf(b))
  // Entries only reach the bucket through a keeper that has the bucket configured.
  const saver = ranked.find(({ hasBucket }) => hasBucket === true)
  return saver === undefined ? ranked : [...new Set([saver, ...ranked])]
}

/**
 * Returns whether enough nodes are connected for two copies, but no two keepers have copied from each other yet. The
 * keepers' own counts miss this: a node counts nothing before it is chosen and has read the other's entries.
 */
export function awaitsSecondCopy(
  nodes: readonly StoredCacheNode[],
  candidates: ReadonlyMap<string, CacheNodeCandidate>,
): boolean {
  const ranked = rankedKeepers(nodes, candidates)
  const keepers = nodes.flatMap(({ isKeeper, record }) =>
    isKeeper ? ranked.filter((one) => one.record.peerId === record.peerId) : [],
  )
  const hasCopied = (to: CacheNodeCandidate, from: CacheNodeCandidate): boolean =>
    to.copiedFrom.includes(from.record.peerId)
  return (
    ranked.length >= KEEPER_COUNT &&
    !keepers.some((a) => keepers.some((b) => hasCopied(a, b) && hasCopied(b, a)))
  )
}

/** Returns whether a likely replacement connected after the keeper went offline, or shortly before. */
function hasSuccessor(
  { goneAtWallMs = Infinity }: StoredCacheNode,
  candidates: ReadonlyMap<string, CacheNodeCandidate>,
): boolean {
  return candidates
    .values()
    .some(
      ({ mayHold, sinceWallMs = -Infinity }) =>
        mayHold && sinceWallMs >= goneAtWallMs - SUCCESSOR_MS,
    )
}

export function chooseCacheNodes(
  nodes: readonly StoredCacheNode[],
  candidates: ReadonlyMap<string, CacheNodeCandidate>,
  { nowWallMs, uptimeMs = Infinity }: { readonly nowWallMs: number; readonly uptimeMs?: number },
): StoredCacheNode[] {
  const goneMs = ({ goneAtWallMs = nowWallMs }: StoredCacheNode): number => nowWallMs - goneAtWallMs
  const names = new Set(candidates.values().map(({ record }) => record.name))
  const mayReturn = (node: StoredCacheNode): boolean =>
    goneMs(node) < FORGET_OFFLINE_NODE_MS || (node.goneAtWallMs !== 0 && uptimeMs < RETURN_MS)
  const gone = nodes
    .filter((node) => !candidates.has(node.record.peerId) && mayReturn(node))
    .map((node) => ({ ...node, goneAtWallMs: node.goneAtWallMs ?? nowWallMs }))
  // Do not wait for a keeper whose name has reappeared with a new key: its data directory was wiped.
  const awaited = [
    ...gone.filter(
      (node) =>
        goneMs(node) < (node.isExpectedBack ? REPLACE_STOPPED_KEEPER_MS : REPLACE_LOST_KEEPER_MS) &&
        !hasSuccessor(node, candidates) &&
        !names.has(node.record.name),
    ),
    ...nodes.filter(({ record }) => candidates.get(record.peerId)?.leaves === 'for now'),
  ].filter(({ isKeeper }) => isKeeper)
  const count = Math.max(1, KEEPER_COUNT - awaited.length)
  const chosen = rankedKeepers(nodes, candidates).slice(0, count)
  const isNeeded = ({ record: { peerId } }: StoredCacheNode): boolean =>
    chosen.length < KEEPER_COUNT || chosen.some(({ copiedFrom }) => !copiedFrom.includes(peerId))
  const known = new Map(nodes.map((node) => [node.record.peerId, node]))
  const present = [...candidates.values()].flatMap((candidate): StoredCacheNode[] => {
    const { record, endpoint, mayHold } = candidate
    const before = known.get(record.peerId)
    // A stopping node keeps its cache index to hand it over. If it will not return, drop it as soon as it is offline.
    if (candidate.leaves !== undefined && before !== undefined)
      return [
        candidate.leaves === 'for good'
          ? { ...before, goneAtWallMs: 0 }
          : { ...before, isExpectedBack: true },
      ]
    const stays = mayHold && before?.hasIndex === true && isNeeded(before)
    const isKeeper = chosen.includes(candidate) || (stays && before.isKeeper)
    const hasIndex = isKeeper || stays || (mayHold && endpoint !== undefined)
    return hasIndex || endpoint
      ? [{ record, hasIndex, isKeeper, ...(endpoint && { endpoint }) }]
      : []
  })
  const order = [...known.keys()]
  const seniority = ({ record }: StoredCacheNode): number =>
    known.has(record.peerId) ? order.indexOf(record.peerId) : order.length
  // Over the limit, drop offline nodes first and keepers last.
  return [
    ...present.toSorted((a, b) => Number(b.isKeeper) - Number(a.isKeeper)),
    ...gone.toSorted((a, b) => goneMs(a) - goneMs(b)),
  ]
    .slice(0, CACHE_NODES_MAX)
    .toSorted((a, b) => seniority(a) - seniority(b))
}
