/** The root's side of a hand-over: tracks leaving nodes, chooses their successors, and forwards their offers. */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { deadline, type Clock } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import { standbyDataProblem } from '../../../views/node-check.ts'
import type { BucketState, ContentRef } from '../../../wire/blobs/bucket.ts'
import { decodeObject, encodeObject } from '../../../wire/codec/cbor.ts'
import type { BlobRef, Digest } from '../../../wire/core/digest.ts'
import type {
  RemovalCheckRequest,
  HandOverOfferRequest,
  HandOverPlanRequest,
} from '../../../wire/caches/hand-over.ts'
import {
  HandOverPlan,
  HandOverOfferResponse,
  HandOverOffer,
  markUnsafeToRemove,
  safeToRemove,
  SUCCESSORS_MAX,
  HAND_OVER_ENTRIES_MAX,
  type LonePins,
  type RemovalCheckProgress,
  type EncodedHandOverResponse,
} from '../../../wire/caches/hand-over.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import type { Entry } from '../../../wire/core/tree.ts'
import { checkSenderIsNode } from '../../trust/check-sender.ts'
import { jobOutputsAndLogs, blobsToPreserve } from '../blobs/last-copies.ts'
import type { UserCall } from '../calls/user-call.ts'
import type { DescendantRpcClient } from '../children/descendant-rpc-client.ts'
import type { SchedulerDriver } from '../driver/driver.ts'
import type { RootsApi } from './roots.ts'

const ENTRIES_PER_TURN = 1_000
/** Timeout of a hand-over call, below the 15 s timeout of forwarding nodes. */
const CALL_MS = 12_000
const BUCKET_STATE_MS = 1_000

interface CacheNode {
  readonly record: PeerRecord
  readonly hasIndex: boolean
  readonly isKeeper: boolean
}

interface DeparturesDeps {
  readonly clock: Clock
  readonly driver: SchedulerDriver
  readonly descendantRpc: Pick<DescendantRpcClient, 'recordOf' | 'handOver'>
  readonly self: () => PeerRecord
  readonly roots: Pick<RootsApi, 'view' | 'isEmptyStandby'>
  readonly hasParents: boolean
  readonly providersOf: (digest: Digest) => readonly string[]
  readonly addProvider: (blob: BlobRef, peerId: string) => void
  /** Chooses the keepers again, and returns all nodes that serve caches. */
  readonly placeCaches: () => Promise<readonly CacheNode[]>
  readonly onStoreLeaving: () => void
  readonly signal: AbortSignal
}

export class NodeShutdownTracker {
  readonly #deps: DeparturesDeps
  /** Stopping nodes by peer id. Peer records are compared by identity, so a node that has reconnected does not match. */
  readonly #leaving = new Map<string, PeerRecord>()

  constructor(deps: DeparturesDeps) {
    this.#deps = deps
  }

  isLeaving(peerId: string): boolean {
    const record = this.#leaving.get(peerId)
    return record !== undefined && record === this.#deps.descendantRpc.recordOf(peerId)
  }

  /** Returns the connected store nodes that are not leaving. */
  stores(): PeerRecord[] {
    return this.#deps.driver.scheduler.stores().filter(({ peerId }) => !this.isLeaving(peerId))
  }

  async plan(body: HandOverPlanRequest, call: UserCall): Promise<EncodedHandOverResponse> {
    const { placeCaches, onStoreLeaving } = this.#deps
    const { node, isLeaving, prefix = '' } = body
    const record = this.#callerOf(node, call)
    for (const peerId of this.#leaving.keys())
      if (!this.isLeaving(peerId)) this.#leaving.delete(peerId)
    if (isLeaving && !this.isLeaving(node)) {
      this.#leaving.set(node, record)
      if (record.roles.includes('store')) onStoreLeaving()
    }
    const keepers = (await placeCaches()).flatMap((one) => (one.isKeeper ? one.record.peerId : []))
    const wanted = await this.#wantedOf(record, prefix)
    const successors = this.stores()
      .filter(({ peerId }) => peerId !== node)
      .map((store) => ({ record: store, isKeeper: keepers.includes(store.peerId) }))
      .toSorted((a, b) => Number(b.isKeeper) - Number(a.isKeeper))
      .slice(0, SUCCESSORS_MAX)
    return packed(encodeObject(HandOverPlan, { successors, ...wanted }))
  }

  /** Lists the data that a node should hand over. Digests grant access, so a non-store node is told only what it has. */
  async #wantedOf(
    { peerId, roles }: PeerRecord,
    prefix: string,
  ): Promise<Omit<HandOverPlan, 'successors'>> {
    const { driver, providersOf } = this.#deps
    const { state } = driver.scheduler
    const isHolder = ({ digest }: Pick<ContentRef, 'digest'>): boolean =>
      providersOf(digest).includes(peerId)
    const named = state.images.list()
    const seen = new Set(named.map(({ digest }) => digest))
    let isCut = false
    const select = async (
      entries: Iterable<Entry>,
      fits: typeof isHolder,
    ): Promise<ContentRef[]> => {
      const selected: ContentRef[] = []
      let count = 0
      for (const entry of entries) {
        if (++count % ENTRIES_PER_TURN === 0) await nextTurn()
        if (entry.kind === 'symlink' || !entry.digest.startsWith(prefix)) continue
        if (seen.has(entry.digest) || !fits(entry)) continue
        if (selected.length === HAND_OVER_ENTRIES_MAX) {
          isCut = true
          break
        }
        seen.add(entry.digest)
        selected.push({ kind: entry.kind, digest: entry.digest, size: entry.size })
      }
      return selected
    }
    const outputs = await select(
      jobOutputsAndLogs(state),
      roles.includes('store') ? () => true : isHolder,
    )
    const sources = await select(blobsToPreserve(state), isHolder)
    const images = named
      .filter(isHolder)
      .map(({ name, digest, size }) => ({ name, digest, size, kind: 'dir' as const }))
    return { outputs, sources, images, isCut }
  }

  /** Forwards a stopping node's data offer to a successor. Throws MESH0603 if forbidden, MESH0505 if the successor stops. */
  async offer(body: HandOverOfferRequest, call: UserCall): Promise<EncodedHandOverResponse> {
    const { descendantRpc, self, placeCaches, providersOf, addProvider } = this.#deps
    const { node, to, offer: text } = body
    const from = this.#callerOf(node, call)
    const offer = decodeObject(HandOverOffer, Buffer.from(text, 'base64'), 'offer')
    const isRoot = node === self().peerId
    if (offer.pin !== undefined && offer.takes && !isRoot && !from.roles.includes('store'))
      throw new MeshError(
        'MESH0603',
        `${from.name} is no store node, so its pins are not moved; run mesh pin on a store node`,
      )
    if (offer.entries !== undefined && !isRoot)
      if (!(await placeCaches()).some(({ record, hasIndex }) => hasIndex && record.peerId === node))
        throw new MeshError('MESH0603', `${from.name} has no index of the caches`)
    const stays = (): boolean => this.stores().some(({ peerId }) => peerId === to)
    using limit = this.#limit(CALL_MS)
    const answer = stays()
      ? await descendantRpc.handOver(to, { kind: 'offer', from, offer }, limit.signal)
      : {}
    // Fail if the receiving node began to stop during the call, since its own hand-over may miss this data.
    if (answer.lacking === undefined || !stays())
      throw new MeshError('MESH0505', 'the node is stopping or offline')
    const lacking = new Set(answer.lacking.blobs)
    // Only a retainer keeps a successor from evicting what requests need, and retainers go to the nodes that the index lists.
    for (const blob of offer.blobs ?? [])
      if (!lacking.has(blob.digest) && providersOf(blob.digest).includes(node))
        addProvider(blob, to)
    return packed(encodeObject(HandOverOfferResponse, answer.lacking))
  }

  /** Checks if a node can be removed safely. Throws MESH0601 (unknown), MESH0602 (ambiguous) or MESH0505 (offline). */
  async check(body: RemovalCheckRequest): Promise<RemovalCheckProgress> {
    const { descendantRpc, roots } = this.#deps
    this.#checkRoot()
    const { name, handsOver = false } = body
    const root = roots.view().roots.find((one) => one.name === name)
    if (root?.state === 'standby') {
      const check = safeToRemove(name)
      return {
        check: roots.isEmptyStandby(name)
          ? check
          : markUnsafeToRemove(check, standbyDataProblem(name)),
      }
    }
    const peerId = this.#connectedPeerOf(name)
    using limit = this.#limit(CALL_MS)
    const { check, progress } = await descendantRpc.handOver(
      peerId,
      { kind: 'check', handsOver },
      limit.signal,
    )
    if (check === undefined) return progress ? { progress } : {}
    return { check: { ...check, node: root?.name ?? check.node } }
  }

  /** Throws as `check` does, and MESH0604 for a node that cannot tell. */
  async lonePins({ name, handsOver = false }: RemovalCheckRequest): Promise<LonePins> {
    this.#checkRoot()
    const peerId = this.#connectedPeerOf(name)
    using limit = this.#limit(CALL_MS)
    const { lonePins } = await this.#deps.descendantRpc.handOver(
      peerId,
      { kind: 'pins', handsOver },
      limit.signal,
    )
    if (lonePins === undefined)
      throw new MeshError('MESH0604', `${name} is too old to list its pins`)
    return lonePins
  }

  #connectedPeerOf(name: string): string {
    const { driver, descendantRpc, roots, self } = this.#deps
    const root = roots.view().roots.find((one) => one.name === name)
    const { nodes, members } = driver.scheduler
    const known = [...nodes.values(), ...members.all].flatMap(({ record }) =>
      record.name === name || record.peerId === name ? record.peerId : [],
    )
    const [peerId, second] = new Set(
      root?.state === 'leader'
        ? [self().peerId]
        : known.filter((id) => descendantRpc.recordOf(id) !== undefined),
    )
    const hints = ['list the nodes: mesh nodes']
    if (second !== undefined)
      throw new MeshError('MESH0602', `several nodes are named ${name}; give a peer id`, { hints })
    if (peerId === undefined)
      throw known.length > 0 || root !== undefined
        ? new MeshError(
            'MESH0505',
            `${name} is offline, so its data cannot be checked; start it, or read the end of its log`,
          )
        : new MeshError('MESH0601', `there is no node ${JSON.stringify(name)}`, { hints })
    return peerId
  }

  /** Queries a node's bucket state. Throws on timeout. */
  async bucketOf(peerId: string): Promise<BucketState | undefined> {
    using limit = this.#limit(BUCKET_STATE_MS)
    return (await this.#deps.descendantRpc.handOver(peerId, { kind: 'bucket' }, limit.signal))
      .bucket
  }

  #checkRoot(): void {
    if (this.#deps.hasParents)
      throw new MeshError(
        'MESH0120',
        'only the root knows which store nodes stay, and it is unreachable',
      )
  }

  #callerOf(peerId: string, { principal }: UserCall): PeerRecord {
    this.#checkRoot()
    const record = this.#deps.descendantRpc.recordOf(peerId)
    if (record === undefined) throw new MeshError('MESH0603', `${peerId} is no connected node`)
    checkSenderIsNode(record, principal.user)
    return record
  }

  #limit(ms: number): ReturnType<typeof deadline> {
    const late = (): Error =>
      new MeshError('MESH0505', `the node did not answer within ${ms / 1000} s`)
    return deadline(this.#deps.clock, ms, late, this.#deps.signal)
  }
}

const packed = (bytes: Uint8Array): EncodedHandOverResponse => ({
  packed: Buffer.from(bytes).toString('base64'),
})
