/** RPCs from the coordinator to a node of its subtree, including this node itself. */
import type { Logger } from 'pino'
import * as z from 'zod'
import { deadline, type Clock } from '../../../base/clock.ts'
import { hasCode, MeshError } from '../../../base/errors.ts'
import type { SizeClaims } from '../../../wire/blobs/blob-size.ts'
import { decodeObject, encodeCbor } from '../../../wire/codec/cbor.ts'
import type { Digest } from '../../../wire/core/digest.ts'
import { HandOverResponse, type HandOverCall } from '../../../wire/caches/hand-over.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import type { Entry } from '../../../wire/core/tree.ts'
import { NodeRpcCall, CheckEntriesResponse, CallStatus } from '../../../wire/work/work-messages.ts'
import type { BlobTransfers } from '../../blobs/blobs.ts'
import { checkBlobs, keepBlobs, type RetentionStore } from '../../blobs/keep-and-check.ts'
import { runBlobTransfer } from '../../blobs/blob-transfer.ts'
import { transferTimeoutMs } from '../../blobs/transfer-limit.ts'
import type { LocalPowerControl } from '../../power/power-controller.ts'
import type { CopyCommand } from '../blobs/blob-copier.ts'
import type { ChildConnections } from './children.ts'
import { syncImagePins } from '../blobs/image-pins.ts'
import { RELAY_TIMEOUT_MS } from '../blobs/local-blob-index.ts'
import type { SchedulerDriver } from '../driver/driver.ts'

const TELL_MS = 15_000

/** Schema of forwarded responses, which only the original caller validates. */
const AnyAnswer = z.unknown()

interface NodeCallsDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly driver: SchedulerDriver
  readonly children: () => ChildConnections
  readonly self: () => PeerRecord
  readonly blobs: BlobTransfers
  readonly store: RetentionStore
  readonly power: LocalPowerControl
  readonly answerHandOver: (call: HandOverCall) => Promise<HandOverResponse>
}

export class DescendantRpcClient {
  readonly #deps: NodeCallsDeps

  constructor(deps: NodeCallsDeps) {
    this.#deps = deps
  }

  recordOf(peerId: string): PeerRecord | undefined {
    return this.#isSelf(peerId) ? this.#deps.self() : this.#deps.driver.scheduler.recordOf(peerId)
  }

  /** Forwards a call from an ancestor to a descendant. */
  async passDown(
    { to, call }: Extract<NodeRpcCall, { method: 'down' }>,
    signal: AbortSignal,
  ): Promise<Uint8Array<ArrayBuffer>> {
    const inner = decodeObject(NodeRpcCall, call, 'call that is passed down')
    const children = this.#deps.children()
    // A node takes a hand-over call only inside a forwarded call.
    const answer = await (inner.method === 'handOver'
      ? children.callDown(to, inner, AnyAnswer, signal)
      : children.call(to, inner, AnyAnswer, signal))
    if (answer === undefined) throw new MeshError('MESH0505', `${to} is not below this node`)
    return encodeCbor(answer)
  }

  /** Tells a node to pull or push blobs, with a timeout based on their size. */
  async move(peerId: string, call: CopyCommand, signal: AbortSignal): Promise<CallStatus> {
    using limit = deadline(
      this.#deps.clock,
      transferTimeoutMs(RELAY_TIMEOUT_MS, call.entries),
      () => new MeshError('MESH0505', 'moving blobs took too long'),
      signal,
    )
    return await this.carry(peerId, call, limit.signal)
  }

  /** Sends a pull or push command to the node, or runs it locally. */
  async carry(peerId: string, call: CopyCommand, signal: AbortSignal): Promise<CallStatus> {
    if (this.#isSelf(peerId)) return await runBlobTransfer(this.#deps.blobs, call, signal)
    const answer = await this.#deps.children().call(peerId, call, CallStatus, signal)
    return answer ?? { ok: false, bytes: 0, message: `${peerId} is not connected` }
  }

  async check(
    peerId: string,
    entries: readonly Entry[],
    signal: AbortSignal,
  ): Promise<CheckEntriesResponse> {
    if (this.#isSelf(peerId)) return checkBlobs(this.#deps.store, entries, signal)
    const call: NodeRpcCall = { method: 'check', entries: [...entries] }
    return (
      (await this.#deps.children().call(peerId, call, CheckEntriesResponse, signal)) ?? { held: [] }
    )
  }

  /** Returns undefined if the node is offline. */
  async sizeClaims(
    peerId: string,
    digest: Digest,
    signal: AbortSignal,
  ): Promise<SizeClaims | undefined> {
    if (this.#isSelf(peerId)) return this.#deps.blobs.sizeClaimsOf(digest, signal)
    const call: NodeRpcCall = { method: 'check', entries: [], sizeOf: digest }
    return (await this.#deps.children().call(peerId, call, CheckEntriesResponse, signal))?.sizes
  }

  async keep(
    peerId: string,
    keep: Extract<NodeRpcCall, { method: 'keep' }>,
    signal: AbortSignal,
  ): Promise<CallStatus> {
    const { store } = this.#deps
    if (this.#isSelf(peerId)) return keepBlobs(store.retainers, peerId, keep, store)
    const answer = await this.#deps.children().call(peerId, keep, CallStatus, signal)
    return answer ?? { ok: false, bytes: 0, message: 'it is not connected' }
  }

  async holdImages(
    peerId: string,
    hold: Extract<NodeRpcCall, { method: 'images' }>,
    signal: AbortSignal,
  ): Promise<CallStatus> {
    const { clock, store } = this.#deps
    if (this.#isSelf(peerId)) return syncImagePins({ clock, pins: store.pins }, hold)
    const answer = await this.#deps.children().call(peerId, hold, CallStatus, signal)
    return answer ?? { ok: false, bytes: 0, message: 'it is not connected' }
  }

  /** Sends a hand-over call. Throws MESH0505 if the node is offline. */
  async handOver(
    peerId: string,
    call: HandOverCall,
    signal: AbortSignal,
  ): Promise<HandOverResponse> {
    const { children, answerHandOver } = this.#deps
    if (this.#isSelf(peerId)) return answerHandOver(call)
    const name = this.recordOf(peerId)?.name ?? peerId
    const asked = { method: 'handOver', call } as const
    const answer = await children().callDown(peerId, asked, HandOverResponse, signal)
    if (answer !== undefined) return answer
    throw new MeshError('MESH0505', `${name} is not connected`)
  }

  async tellAppeared(peerId: string, digests: Digest[]): Promise<void> {
    if (this.#isSelf(peerId)) this.#deps.blobs.index.appeared(digests)
    else
      await this.#tell(peerId, 'what appeared', async (signal) =>
        this.#deps
          .children()
          .link(peerId)
          ?.call({ method: 'appeared', digests }, CallStatus, { signal }),
      )
  }

  async tellPower(name: string): Promise<void> {
    const { self, power, children } = this.#deps
    if (name === self().name) return power.look()
    const peerId = this.#peerIdOf(name)
    await this.#tell(peerId, 'of commands for machines', (signal) =>
      children().callDown(peerId, { method: 'power' }, CallStatus, signal),
    )
  }

  /** Throws MESH0601 if the node lacks one of the power control programs. Offline nodes are not checked. */
  async checkPower(name: string, programs: readonly string[]): Promise<void> {
    const { self, power, log, children } = this.#deps
    if (name === self().name) return await power.checkPrograms(programs)
    const call: NodeRpcCall = { method: 'power', programs: [...programs] }
    using limit = this.#limit()
    try {
      await children().callDown(this.#peerIdOf(name), call, CallStatus, limit.signal)
    } catch (error) {
      if (hasCode(error, 'MESH0601')) throw error
      log.debug({ err: error, node: name }, 'node was not asked for programs')
    }
  }

  #isSelf(peerId: string): boolean {
    return peerId === this.#deps.self().peerId
  }

  #peerIdOf(name: string): string {
    const { nodes, members } = this.#deps.driver.scheduler
    const records = [...nodes.values(), ...members.all].map(({ record }) => record)
    return records.find((record) => record.name === name)?.peerId ?? ''
  }

  #limit(): ReturnType<typeof deadline> {
    const { clock } = this.#deps
    return deadline(clock, TELL_MS, () => new MeshError('MESH0120', 'no answer in time'))
  }

  /** Sends a best-effort notification. Never throws: the node polls for missed updates, or they are resent. */
  async #tell(
    peer: string,
    what: string,
    call: (signal: AbortSignal) => Promise<unknown>,
  ): Promise<void> {
    using limit = this.#limit()
    try {
      await call(limit.signal)
    } catch (error) {
      this.#deps.log.debug({ err: error, peer }, `node was not told ${what}`)
    }
  }
}
