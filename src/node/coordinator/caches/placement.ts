/**
 * Chooses the nodes that serve the caches. Pure. Every endpoint that may hold caches has a replica of the index. Two
 * keepers also store all values. A keeper that is replaced stays one until its successors have copied its entries.
 */
import { CACHE_NODES_MAX, type EndpointUrls } from '../../../wire/caches/cache-catalog.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import type { StoredNode } from './cache-book.ts'

export const KEEPERS = 2
/** A keeper that announced its stop is replaced after this time: a restart or an upgrade takes less. */
export const REPLACE_MS = 10 * 60_000
/** The same for a keeper that vanished. */
export const REPLACE_LOST_MS = 30_000
const SUCCESSOR_MS = 60_000
/** A node that is gone for this long is no longer listed. Until then it may come back with entries that no other has. */
export const FORGET_MS = 7 * 24 * 3600_000

/** A node that is connected, and has asked for the catalog. */
export interface Candidate {
  readonly record: PeerRecord
  readonly endpoint: EndpointUrls | undefined
  /** The node's roles and tags allow it to hold caches. */
  readonly mayHold: boolean
  readonly isRoot: boolean
  /** When the node connected. */
  readonly sinceWallMs?: number
  readonly hasBucket?: boolean
  /** Other machines can dial it. */
  readonly isReachable: boolean
  /** The nodes whose entries and values it has copied. */
  readonly copiedFrom: readonly string[]
  /** Set while the node stops. An ephemeral node leaves for good. */
  readonly leaves?: 'for now' | 'for good'
}

/** Endpoints come first, since they serve the values. The root comes late, to keep it out of the data path. */
function rankOf({ record, endpoint, isRoot, isReachable }: Candidate): number {
  if (endpoint !== undefined) return 0
  if (!isReachable) return 4
  return isRoot ? 3 : record.roles.includes('worker') ? 2 : 1
}

/** The nodes that may be keepers, the best first. Among equals the order of `nodes` counts. */
export function rankedKeepers(
  nodes: readonly StoredNode[],
  candidates: ReadonlyMap<string, Candidate>,
): Candidate[] {
  const keepers = nodes.flatMap(({ isKeeper, record }) =>
    isKeeper ? (candidates.get(record.peerId) ?? []) : [],
  )
  const ranked = [...new Set([...keepers, ...candidates.values()])]
    .filter(({ mayHold, leaves }) => mayHold && leaves === undefined)
    .toSorted((a, b) => rankOf(a) - rankOf(b))
  // Entries reach the bucket only through a keeper that has it.
  const saver = ranked.find(({ hasBucket }) => hasBucket === true)
  return saver === undefined ? ranked : [...new Set([saver, ...ranked])]
}

/** A store node that connected after the keeper was lost, or shortly before, is taken for its replacement. */
function hasSuccessor(
  { goneAtWallMs = Infinity }: StoredNode,
  candidates: ReadonlyMap<string, Candidate>,
): boolean {
  return candidates
    .values()
    .some(
      ({ mayHold, sinceWallMs = -Infinity }) =>
        mayHold && sinceWallMs >= goneAtWallMs - SUCCESSOR_MS,
    )
}

export function placed(
  nodes: readonly StoredNode[],
  candidates: ReadonlyMap<string, Candidate>,
  { nowWallMs }: { readonly nowWallMs: number },
): StoredNode[] {
  const goneMs = ({ goneAtWallMs = nowWallMs }: StoredNode): number => nowWallMs - goneAtWallMs
  const names = new Set(candidates.values().map(({ record }) => record.name))
  const gone = nodes
    .filter((node) => !candidates.has(node.record.peerId) && goneMs(node) < FORGET_MS)
    .map((node) => ({ ...node, goneAtWallMs: node.goneAtWallMs ?? nowWallMs }))
  // A name that has come back with another key belongs to a node with an empty data directory.
  const awaited = [
    ...gone.filter(
      (node) =>
        goneMs(node) < (node.isExpectedBack ? REPLACE_MS : REPLACE_LOST_MS) &&
        !hasSuccessor(node, candidates) &&
        !names.has(node.record.name),
    ),
    ...nodes.filter(({ record }) => candidates.get(record.peerId)?.leaves === 'for now'),
  ].filter(({ isKeeper }) => isKeeper)
  const count = Math.max(1, KEEPERS - awaited.length)
  const chosen = rankedKeepers(nodes, candidates).slice(0, count)
  const isNeeded = ({ record: { peerId } }: StoredNode): boolean =>
    chosen.length < KEEPERS || chosen.some(({ copiedFrom }) => !copiedFrom.includes(peerId))
  const known = new Map(nodes.map((node) => [node.record.peerId, node]))
  const present = [...candidates.values()].flatMap((candidate): StoredNode[] => {
    const { record, endpoint, mayHold } = candidate
    const before = known.get(record.peerId)
    // A stopping node keeps its index for the hand-over. A node that leaves for good expires as soon as it is offline.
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
  const seniority = ({ record }: StoredNode): number =>
    known.has(record.peerId) ? order.indexOf(record.peerId) : order.length
  // Beyond the limit, nodes that are gone give way first, and keepers never do.
  return [
    ...present.toSorted((a, b) => Number(b.isKeeper) - Number(a.isKeeper)),
    ...gone.toSorted((a, b) => goneMs(a) - goneMs(b)),
  ]
    .slice(0, CACHE_NODES_MAX)
    .toSorted((a, b) => seniority(a) - seniority(b))
}
