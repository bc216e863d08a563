/**
 * Removes offline nodes: after two weeks, a minute after revocation, on an operator's command, or when the node table
 * is full. An ephemeral node is removed after its own timeout, or at once after a graceful shutdown. The node of a
 * power-managed machine has no timeout, since autoscaling wakes a machine only if it knows what the machine can run.
 */
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { NodeEntry } from '../state/node-entry.ts'

/** Maximum number of known nodes; the one offline for longest is evicted. */
export const NODES_MAX = 10_000
/** How long an offline node stays known; long enough to cover a holiday. */
export const OFFLINE_NODE_RETENTION_MS = 14 * 24 * 3600 * 1000
/** Time for nodes to reconnect after this node's start, which may follow weeks in which the whole mesh was off. */
const RECONNECT_MS = 3600_000
/** Delay before removing a revoked node, so that its attempts end first. */
const REVOKED_MS = 60_000
/** Recheck interval for a node that is due for removal but still has attempts. */
const RETRY_MS = 5_000

export class OfflineNodeReaper {
  readonly #context: SchedulerContext
  #powerManaged: ReadonlySet<string> = new Set()
  /** The earliest time at which a node may be due for removal. */
  nextDeadlineMs = Number.POSITIVE_INFINITY

  constructor(context: SchedulerContext) {
    this.#context = context
  }

  /** Schedules removal of a node that went offline, or was revoked while offline. */
  wentAway(node: NodeEntry): void {
    this.nextDeadlineMs = Math.min(this.nextDeadlineMs, this.#dueMs(node))
  }

  setPowerManaged(peerIds: readonly string[]): void {
    this.#powerManaged = new Set(peerIds)
    for (const node of this.#context.nodes.values()) if (!node.connected) this.wentAway(node)
  }

  tick(): void {
    const { nowMs } = this.#context.eventTime
    if (nowMs < this.nextDeadlineMs) return
    this.nextDeadlineMs = Number.POSITIVE_INFINITY
    for (const node of [...this.#context.nodes.values()]) {
      if (node.connected) continue
      const dueMs = this.#dueMs(node)
      if (dueMs <= nowMs && isFree(node)) this.#forget(node)
      else
        this.nextDeadlineMs = Math.min(
          this.nextDeadlineMs,
          dueMs > nowMs ? dueMs : nowMs + RETRY_MS,
        )
    }
  }

  #dueMs({ peerId, disconnectedAtMs, lastSeenWall, ephemeralMs, leftOrderly }: NodeEntry): number {
    const { state, eventTime } = this.#context
    if (state.nodeFacts.revoked.has(peerId)) return disconnectedAtMs + REVOKED_MS
    const seenAtMs = eventTime.nowMs + lastSeenWall - eventTime.wallMs
    if (ephemeralMs !== undefined) return leftOrderly ? disconnectedAtMs : seenAtMs + ephemeralMs
    if (this.#powerManaged.has(peerId)) return Number.POSITIVE_INFINITY
    return Math.max(seenAtMs + OFFLINE_NODE_RETENTION_MS, disconnectedAtMs + RECONNECT_MS)
  }

  /** Removes nodes on an operator's command, except those that are connected or still have attempts. */
  forget(peerIds: readonly string[]): void {
    for (const peerId of peerIds) {
      const node = this.#context.nodes.get(peerId)
      if (node !== undefined && !node.connected && isFree(node)) this.#forget(node)
    }
  }

  /** Evicts the node that has been offline for longest, if the node table is full. */
  makeRoom(): void {
    if (this.#context.nodes.size < NODES_MAX) return
    let longest: NodeEntry | undefined
    for (const node of this.#context.nodes.values())
      if (
        !node.connected &&
        isFree(node) &&
        !this.#powerManaged.has(node.peerId) &&
        node.disconnectedAtMs < (longest?.disconnectedAtMs ?? Number.POSITIVE_INFINITY)
      )
        longest = node
    if (longest !== undefined) this.#forget(longest)
  }

  #forget(node: NodeEntry): void {
    this.#context.nodes.delete(node.peerId)
    this.#context.marks.room.add(node)
  }
}

const isFree = ({ attempts, relayed }: NodeEntry): boolean =>
  attempts.size === 0 && relayed.size === 0
