/**
 * Sources that a graph names by CID, and that its entry node has not downloaded. Learns their sizes from the nodes and
 * their mirrors, and has another node download one if a worker cannot.
 */
import type { Logger } from 'pino'
import { BoundedMap } from '../../../base/bounded-map.ts'
import { deadline, type Clock } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import { raceWithAbort } from '../../../base/or-aborted.ts'
import { SIZE_QUERY_TIMEOUT_MS } from '../../../store/blob-source.ts'
import type { BlobEntry } from '../../../store/incomplete-entries.ts'
import type { InputSizeQuery, SizeClaims } from '../../../wire/blobs/blob-size.ts'
import type { Digest } from '../../../wire/core/digest.ts'
import type { Entry } from '../../../wire/core/tree.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import type { RemoteBlobCopierDeps, SendCopyCommand } from './blob-copier.ts'

/** Maximum number of workers that are asked for a size, and likewise of store nodes and of holders. */
const SIZE_ASKED_MAX = 16
/** Maximum number of nodes that try in turn to download one blob. */
const SUPPLIERS_MAX = 4
/** The oldest source is forgotten. It is then copied to a store node like any other. */
const REMEMBERED_MAX = 100_000
const BELIEVED_MS = 3600_000
const ANSWER_MS = SIZE_QUERY_TIMEOUT_MS + 2_000
/** A client waits for the download that decides between two sizes, and gives up on a daemon that is silent for long. */
const VERIFY_MS = 90_000

export interface MirroredInputsDeps extends Omit<RemoteBlobCopierDeps, 'carry'> {
  readonly clock: Clock
  readonly log: Logger
  /** Returns the connected nodes, including this one. */
  readonly records: () => readonly PeerRecord[]
  /** Returns undefined for a node that is offline. */
  readonly claimsAt: (
    peerId: string,
    digest: Digest,
    signal: AbortSignal,
  ) => Promise<SizeClaims | undefined>
  /** Must end within a time limit. */
  readonly move: SendCopyCommand
}

interface Claim {
  readonly node: PeerRecord
  readonly size: number
  readonly isStored: boolean
}

interface SupplyOptions {
  /** Nodes that are no use as suppliers. */
  readonly except: (peerId: string) => boolean
  /** Nodes that the blob's reader has tried. If one of them has the blob, the reader lacks a route, not a source. */
  readonly failed?: readonly string[]
  /** The entry nodes, which try last. They may have a mirror of the files in a tree. */
  readonly lastly?: readonly string[]
  readonly signal: AbortSignal
}

const isWorker = ({ roles }: PeerRecord): boolean => roles.includes('worker')
const isStore = ({ roles }: PeerRecord): boolean => roles.includes('store')

/** A copy that exists costs nothing, a worker may need the blob anyway, and the root should not carry it. */
const costOf = ({ node, isStored }: Claim): number =>
  isStored ? 0 : node.roles.includes('root') ? 3 : isWorker(node) ? 1 : 2

export class MirroredInputs {
  readonly #deps: MirroredInputsDeps
  /** For each source that a worker's mirror has, the node at which a client has named it. */
  readonly #named = new BoundedMap<
    Digest,
    { readonly entryNode: string; readonly noCopyUntilMs: number }
  >(REMEMBERED_MAX)
  /** The workers whose mirrors last had a source. */
  #mirrorWorkers: readonly string[] = []

  constructor(deps: MirroredInputsDeps) {
    this.#deps = deps
  }

  /** Whether a worker's mirror had the source when a client asked for its size. */
  has(entry: Entry): entry is BlobEntry {
    return entry.kind !== 'symlink' && this.#named.get(entry.digest) !== undefined
  }

  /** Whether that was so lately that the source needs no copy. A later request may have uploaded the same file. */
  needsNoCopy(entry: Entry): boolean {
    const named = entry.kind === 'symlink' ? undefined : this.#named.get(entry.digest)
    return named !== undefined && this.#deps.clock.nowMs() < named.noCopyUntilMs
  }

  /** Returns the size if a worker's mirror or a store node has the blob. `entryNode` is the client's node. */
  async sizeOf(
    { digest, size: given, isTree = false }: InputSizeQuery,
    entryNode: string,
    signal: AbortSignal,
  ): Promise<number | undefined> {
    const told = await this.#claims(digest, [entryNode], signal)
    const size = given ?? (await this.#decide(digest, told, signal))
    const claims = told.filter((claim) => claim.size === size)
    // A node may have only the listing, and would be asked to retain the tree instead of one that has its files.
    for (const { node, isStored } of claims)
      if (isStored && !isTree) this.#deps.onCopied(fileOf(digest, 0), node.peerId)
    const workers = claims.filter(({ node, isStored }) => !isStored && isWorker(node))
    if (workers.length === 0) {
      this.#named.delete(digest)
      return claims.some(({ node, isStored }) => isStored && isStore(node)) ? size : undefined
    }
    // An entry node may go offline with its worker and its mirror.
    const isElsewhere = workers.some(({ node }) => node.peerId !== entryNode)
    const noCopyUntilMs = isElsewhere ? this.#deps.clock.nowMs() + BELIEVED_MS : -Infinity
    this.#named.setNewest(digest, { entryNode, noCopyUntilMs })
    this.#mirrorWorkers = workers.map(({ node }) => node.peerId)
    return size
  }

  /** Returns the size that all tell. If they differ, only a download shows which is right. */
  async #decide(
    digest: Digest,
    claims: readonly Claim[],
    signal: AbortSignal,
  ): Promise<number | undefined> {
    const sizes = new Set(claims.map(({ size }) => size))
    if (sizes.size <= 1) return claims[0]?.size
    this.#deps.log.warn({ digest, sizes: [...sizes] }, 'sources tell different sizes of a blob')
    const late = (): Error => new MeshError('MESH0505', `not verified in ${VERIFY_MS / 1000} s`)
    using limit = deadline(this.#deps.clock, VERIFY_MS, late, signal)
    const ofMachines = claims.filter(({ node }) => isWorker(node) || isStore(node))
    // Each size gets its first try before any gets a second. A wrong size of 0 would mean "unknown" to a pull.
    const bySize = Map.groupBy(ofMachines, ({ size }) => size)
    const turnOf = (claim: Claim): number => bySize.get(claim.size)?.indexOf(claim) ?? 0
    const tries = ofMachines
      .filter(({ size }) => size > 0)
      .toSorted((a, b) => turnOf(a) - turnOf(b))
    for (const { node, size } of tries.slice(0, SUPPLIERS_MAX))
      if (await this.#pull(node.peerId, fileOf(digest, size), [], limit.signal)) return size
    return undefined
  }

  /** Has a node download the source from its mirrors or from any holder. Returns that node. Never rejects. */
  async supply(
    entry: BlobEntry,
    { except, failed = [], lastly = [], signal }: SupplyOptions,
  ): Promise<PeerRecord | undefined> {
    const { recordOf } = this.#deps
    const namedAt = this.#named.get(entry.digest)?.entryNode
    const asked = namedAt === undefined ? lastly : [namedAt, ...lastly]
    const claims = (await this.#claims(entry.digest, asked, signal)).filter(
      ({ size, isStored }) => size === entry.size && (!isStored || entry.kind === 'file'),
    )
    if (claims.some(({ node, isStored }) => isStored && failed.includes(node.peerId)))
      return undefined
    const first = [
      ...claims.map(({ node }) => node.peerId),
      // A mirror lacks a tree that the client has composed, but may have its files.
      ...(entry.kind === 'dir' ? this.#mirrorWorkers : []),
    ].filter((peerId) => !except(peerId))
    const last = asked.filter((peerId) => !except(peerId))
    const from = asked.flatMap((peerId) => recordOf(peerId) ?? []).slice(0, SUPPLIERS_MAX)
    const suppliers = new Set([...[...new Set(first)].slice(0, SUPPLIERS_MAX - 1), ...last])
    for (const peerId of [...suppliers].slice(0, SUPPLIERS_MAX))
      if (await this.#pull(peerId, entry, from, signal)) return recordOf(peerId)
    return undefined
  }

  async #pull(
    peerId: string,
    entry: BlobEntry,
    from: PeerRecord[],
    signal: AbortSignal,
  ): Promise<boolean> {
    const { move, onCopied, log } = this.#deps
    if (signal.aborted) return false
    try {
      const { ok, message } = await move(peerId, { method: 'pull', entries: [entry], from }, signal)
      if (ok) onCopied(entry, peerId)
      else log.debug({ peer: peerId, reason: message }, 'source was not downloaded')
      return ok
    } catch (error) {
      log.debug({ err: error, peer: peerId }, 'source was not downloaded')
      return false
    }
  }

  /** Returns what the nodes say, cheapest supplier first. */
  async #claims(digest: Digest, also: readonly string[], signal: AbortSignal): Promise<Claim[]> {
    const { clock, log, records, recordOf, providersOf, claimsAt } = this.#deps
    const connected = (peerIds: readonly string[]): PeerRecord[] =>
      peerIds.flatMap((peerId) => recordOf(peerId) ?? [])
    const all = records()
    const groups = [
      connected([...also, ...providersOf(digest)]),
      [...new Set([...connected(this.#mirrorWorkers), ...all.filter(isWorker)])],
      all.filter(isStore),
    ]
    const nodes = new Map(
      groups.flatMap((group) => group.slice(0, SIZE_ASKED_MAX)).map((node) => [node.peerId, node]),
    )
    const late = (): Error => new MeshError('MESH0505', `no answer within ${ANSWER_MS / 1000} s`)
    using limit = deadline(clock, ANSWER_MS, late, signal)
    const ask = async (node: PeerRecord): Promise<Claim[]> => {
      try {
        const asking = claimsAt(node.peerId, digest, limit.signal)
        const { stored, mirrored = [] } = (await raceWithAbort(asking, limit.signal)) ?? {}
        return [
          ...(stored === undefined ? [] : [{ node, size: stored, isStored: true }]),
          ...mirrored.map((size) => ({ node, size, isStored: false })),
        ]
      } catch (error) {
        log.debug({ err: error, peer: node.peerId }, 'node did not tell a size')
        return []
      }
    }
    const claims = (await Promise.all(nodes.values().map(ask))).flat()
    return claims.toSorted((a, b) => costOf(a) - costOf(b) || a.size - b.size)
  }
}

const fileOf = (digest: Digest, size: number): BlobEntry => ({
  kind: 'file',
  digest,
  size,
  executable: false,
})
