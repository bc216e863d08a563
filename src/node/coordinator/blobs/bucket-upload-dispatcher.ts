/**
 * Hands out outputs to save in a bucket. Store nodes with a bucket poll the root for batches, so a slow bucket only
 * makes a queue grow. The root has no credentials, and is idle until such a node has reported.
 */
import type { Logger } from 'pino'
import { sleep, type Clock } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import { randomId, type Random } from '../../../base/random.ts'
import { formatSize, plural } from '../../../base/units.ts'
import { ConditionVariable } from '../../../io/async/condition-variable.ts'
import type { State } from '../../../scheduler/state/state.ts'
import {
  PROBLEMS_MAX,
  type CopyToNodeRequest,
  type CopyToNodeResponse,
  type BucketState,
  type BucketPollRequest,
  type BucketPollResponse,
} from '../../../wire/blobs/bucket.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import type { ActionResult } from '../../../wire/jobs/result.ts'
import { retainedToBlobEntry } from '../../../store/incomplete-entries.ts'
import type { Entry } from '../../../wire/core/tree.ts'
import type { Replicator } from '../../blobs/replicator.ts'
import type { RestoreTracker } from '../../state/restore-tracker.ts'
import { checkSenderIsNode } from '../../trust/check-sender.ts'
import { BucketUploadQueue, type QueuedOutput } from './bucket-queue.ts'
import type { RemoteBlobCopier, RemoteBlobCopierDeps } from './blob-copier.ts'
import { jobOutputsAndLogs } from './last-copies.ts'

/** Maximum duration of a long poll. */
const WAIT_MS = 4_000
/** Delay that lets more outputs join a batch. */
const GATHER_MS = 1_000
const SILENT_MS = 30_000
const FORGET_MS = 3600_000
/** Minimum time that the bucket keeps images whose names a backup restore lost; longer until the restore is confirmed. */
const LOST_IMAGES_MS = 30 * 24 * 3600_000
const NODES_MAX = 64

interface BucketFeedDeps extends Pick<RemoteBlobCopierDeps, 'recordOf'> {
  readonly replicator: Replicator
  readonly copier: RemoteBlobCopier
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  readonly state: State
  readonly isRoot: boolean
  /** Queries a node's bucket state. Returns undefined if the node's version does not support the query. */
  readonly currentStateOf: (peerId: string) => Promise<BucketState | undefined>
  readonly restoration: Pick<RestoreTracker, 'lost' | 'isPending'> | undefined
  readonly hasCaches: () => boolean
  readonly signal: AbortSignal
}

interface BucketNode {
  turn: BucketPollRequest
  heardAtMs: number
  batch?: { readonly id: string; readonly queued: readonly QueuedOutput[] } | undefined
  copies?: { isDone: boolean } | undefined
}

export class BucketUploadDispatcher {
  readonly #deps: BucketFeedDeps
  readonly #nodes = new Map<string, BucketNode>()
  readonly #wakeUp: ConditionVariable
  readonly #startedAtMs: number
  #queue: BucketUploadQueue | undefined

  constructor(deps: BucketFeedDeps) {
    this.#deps = deps
    this.#wakeUp = new ConditionVariable(deps.clock)
    this.#startedAtMs = deps.clock.nowMs()
  }

  /** Number of outputs not yet assigned to a store node. */
  get waitingCount(): number {
    return this.#queue?.size ?? 0
  }

  isAt(peerId: string): boolean {
    return this.#nodes.has(peerId)
  }

  get isUsed(): boolean {
    return this.#queue !== undefined
  }

  /** Whether a connected node has either loaded the bucket's contents or failed to. */
  get isKnown(): boolean {
    return this.#present().some(
      ({ turn: { state } }) => state.isLoaded || state.problems.length > 0,
    )
  }

  /** Queues the result's outputs and log for the bucket. `isNew` is false for a cache hit. */
  offer({ outputs, log }: ActionResult, { isNew }: { readonly isNew: boolean }): void {
    if (this.#queue === undefined) return
    const nowMs = this.#deps.clock.nowMs()
    for (const entry of [...Object.values(outputs), retainedToBlobEntry({ ...log, kind: 'file' })])
      if (isNew) this.#queue.renew(entry, nowMs)
      else this.#queue.add(entry, nowMs)
    this.#wakeUp.ring()
  }

  beat(): void {
    const nowMs = this.#deps.clock.nowMs()
    for (const [peerId, node] of this.#nodes) {
      if (!this.#isPresent(node)) this.#takeBack(node)
      if (nowMs - node.heardAtMs > FORGET_MS) this.#nodes.delete(peerId)
    }
    if (this.#nodes.size === 0) this.#queue = undefined
  }

  /** Records a store node's report and returns its next work. Throws MESH0120 on a non-root node, and MESH0603. */
  async turn(turn: BucketPollRequest, user: string): Promise<BucketPollResponse> {
    const { clock, log, state } = this.#deps
    const before = this.#nodes.get(turn.node)?.turn
    const node = this.#admit(turn, user)
    const queue = (this.#queue ??= new BucketUploadQueue(() => jobOutputsAndLogs(state)))
    if (turn.losses !== before?.losses && (turn.losses ?? 0) > 0) queue.startOver(clock.nowMs())
    const spaceBytes = Math.max(1, this.#quotaOf(turn.state) - turn.state.heldBytes)
    queue.noteWritten(Math.max(0, turn.writtenBytes - (before ?? turn).writtenBytes) / spaceBytes)
    if (node.batch !== undefined && node.batch.id === turn.done?.batch) {
      const count = queue.finish(node.batch.queued, new Set(turn.done.failed), clock.nowMs())
      if (count > 0) log.warn({ count }, 'outputs were not saved in the bucket: no node gave them')
      node.batch = undefined
    }
    if (node.batch?.id !== turn.batch) this.#takeBack(node)
    if (turn.wantsBatch) await this.#giveBatch(node, queue)
    const ranked = this.#present().toSorted((a, b) => Number(b.turn.isWell) - Number(a.turn.isWell))
    const { batch } = node
    const images = state.images.list().map(({ name, digest, size }) => ({ name, digest, size }))
    const { lost, isPending = false } = this.#deps.restoration ?? {}
    return {
      ...(turn.wantsBatch &&
        batch && { batch: { id: batch.id, entries: batch.queued.map(({ entry }) => entry) } }),
      ...(ranked[0] === node && { images }),
      ...(lost && (isPending || clock.wallMs() - lost.toWallMs < LOST_IMAGES_MS) && { lost }),
      savesCaches: ranked.find((one) => one.turn.hasCacheIndex) === node,
      quota: {
        bytes: this.#quotaOf(turn.state),
        isComplete: clock.nowMs() - this.#startedAtMs >= SILENT_MS,
      },
    }
  }

  /** Returns the largest quota that any node has reported for this bucket, including recently offline nodes. */
  #quotaOf({ url, quotaBytes }: BucketState): number {
    const states = [...this.#nodes.values()].map(({ turn }) => turn.state)
    return Math.max(
      quotaBytes,
      ...states.map((state) => (state.url === url ? state.quotaBytes : 0)),
    )
  }

  async #giveBatch(node: BucketNode, queue: BucketUploadQueue): Promise<void> {
    const { clock, random, signal } = this.#deps
    const { turn } = node
    let queued = queue.take(clock.nowMs())
    if (queued.length === 0) {
      const { size } = queue
      if (await this.#wakeUp.until(() => queue.size > size, WAIT_MS, signal))
        await sleep(clock, GATHER_MS, signal)
      // Assign no batch if the node has abandoned this long poll and started a new one.
      if (node.turn === turn) queued = queue.take(clock.nowMs())
    }
    if (queued.length > 0) node.batch = { id: randomId(random, 'b'), queued }
  }

  #takeBack(node: BucketNode): void {
    if (node.batch === undefined) return
    this.#queue?.giveBack(node.batch.queued)
    node.batch = undefined
    this.#wakeUp.ring()
  }

  #admit(turn: BucketPollRequest, user: string): BucketNode {
    const { clock, isRoot } = this.#deps
    if (!isRoot) throw new MeshError('MESH0120', 'only the root knows what a bucket should have')
    const node = this.#nodes.get(turn.node) ?? { turn, heardAtMs: 0 }
    this.#storeOf(turn.node, user)
    if (!this.#nodes.has(turn.node) && this.#nodes.size >= NODES_MAX) {
      const gone = this.#nodes.values().find((other) => !this.#isPresent(other))
      if (gone === undefined)
        throw new MeshError('MESH0211', `${NODES_MAX} store nodes write to the bucket already`)
      this.#takeBack(gone)
      this.#nodes.delete(gone.turn.node)
    }
    this.#nodes.set(turn.node, Object.assign(node, { turn, heardAtMs: clock.nowMs() }))
    return node
  }

  #storeOf(peerId: string, user: string): PeerRecord {
    const record = this.#deps.recordOf(peerId)
    if (record?.roles.includes('store') !== true)
      throw new MeshError('MESH0603', `${peerId} is no connected store node`)
    checkSenderIsNode(record, user)
    return record
  }

  /** Copies the entries to the calling store node. Throws MESH0603 if the node has not reported a bucket. */
  async bring(
    { node: peerId, entries }: CopyToNodeRequest,
    user: string,
  ): Promise<CopyToNodeResponse> {
    const { log, signal } = this.#deps
    const store = this.#storeOf(peerId, user)
    const node = this.#nodes.get(peerId)
    if (node === undefined) throw new MeshError('MESH0603', `${store.name} has reported no bucket`)
    const copies = node.copies ?? { isDone: false }
    if (node.copies === undefined)
      void this.#copy(entries.map(retainedToBlobEntry), store)
        .catch((error: unknown) => log.debug({ err: error }, 'outputs were not copied'))
        .finally(() => {
          copies.isDone = true
          this.#wakeUp.ring()
        })
    node.copies = copies
    await this.#wakeUp.until(() => copies.isDone, WAIT_MS, signal)
    if (copies.isDone) node.copies = undefined
    return { isDone: copies.isDone }
  }

  /** Copies the entries in groups with the same holders, since a holder must have every entry that it pushes. */
  async #copy(entries: readonly Entry[], store: PeerRecord): Promise<void> {
    const { replicator, copier, signal } = this.#deps
    const groups = Map.groupBy(entries, (entry) =>
      copier
        .holdersOf([entry])
        .map(({ peerId }) => peerId)
        .toSorted()
        .join(),
    )
    const route = copier.routeTo(() => [store])
    await Promise.all(
      groups
        .values()
        .map((some) => replicator.copy({ reason: 'bucket', entries: some, route }, signal)),
    )
  }

  #isPresent({ turn, heardAtMs }: BucketNode): boolean {
    const { clock, recordOf } = this.#deps
    return recordOf(turn.node) !== undefined && clock.nowMs() - heardAtMs < SILENT_MS
  }

  #present(): BucketNode[] {
    return [...this.#nodes.values()].filter((node) => this.#isPresent(node))
  }

  /** Like `summary`, but confirms an empty backlog with the nodes, whose last reports are seconds old. */
  async currentSummary(): Promise<BucketState | undefined> {
    if (this.summary()?.waiting !== 0) return this.summary()
    const counts = await Promise.all(
      this.#present().map(({ turn }) =>
        // Count one pending item for a node that does not respond, since it may have unsaved data.
        this.#deps.currentStateOf(turn.node).then(
          (state) => state?.waiting ?? 0,
          () => 1,
        ),
      ),
    )
    const summary = this.summary()
    const waiting = counts.reduce((sum, count) => sum + count, 0)
    return summary && { ...summary, waiting: Math.max(waiting, summary.waiting) }
  }

  /** Merges the nodes' bucket states. Returns undefined if the mesh has no bucket. */
  summary(): BucketState | undefined {
    const present = this.#present()
    const states = present.map(({ turn }) => turn.state)
    const shown =
      states.find(({ isLoaded }) => isLoaded) ??
      states[0] ??
      [...this.#nodes.values()].at(-1)?.turn.state
    if (shown === undefined) return undefined
    // A node's last report does not yet count a batch assigned since, so take the larger of the two counts.
    const waiting = present.reduce(
      (sum, { turn, batch }) => sum + Math.max(turn.state.waiting, batch?.queued.length ?? 0),
      this.#queue?.size ?? 0,
    )
    const problems = this.#problemsOf(shown, present, waiting)
    const requests = states.reduce((sum, state) => sum + state.requests, 0)
    return { ...shown, quotaBytes: this.#quotaOf(shown), waiting, requests, problems }
  }

  #problemsOf(shown: BucketState, present: readonly BucketNode[], waiting: number): string[] {
    const { node, url, quotaBytes } = shown
    if (present.length === 0)
      return [
        `no store node with ${url} is connected; ${plural(waiting, 'output')} waiting to be saved`,
      ]
    const states = present.map(({ turn }) => turn.state)
    const other = states.find((state) => state.url !== url || state.quotaBytes !== quotaBytes)
    const lacksKeeper = !present.some(({ turn }) => turn.hasCacheIndex) && this.#deps.hasCaches()
    return [
      other &&
        `${node} and ${other.node} differ in --bucket or --bucket-quota; give all store nodes the same (until then the quota is ${formatSize(this.#quotaOf(shown))})`,
      lacksKeeper && `named caches are not saved in ${url}: give --bucket to one of their keepers`,
      ...states.flatMap((state) => state.problems),
    ]
      .filter((problem) => typeof problem === 'string')
      .slice(0, PROBLEMS_MAX)
  }
}
