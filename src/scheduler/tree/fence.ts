/**
 * Fences off a stale parent process that a newer process with the same identity has replaced.
 *
 * A node's epoch increases at each start, but a lower epoch alone does not prove staleness: the journal may have been
 * restored from a backup. A process is therefore rejected only if, by this node's monotonic clock, it was already
 * running when this node first connected to the higher epoch.
 */
import { BoundedMap } from '../../base/bounded-map.ts'
import type { ParentNodeIdentity } from '../state/events.ts'

const PARENTS_MAX = 64
const PROCESSES_MAX = 256

export interface KnownParentProcess {
  readonly peerId: string
  /** When this node first connected to the process. */
  readonly metAtMs: number
  /** The earliest time at which the process is known to have been running. */
  readonly runningSinceMs: number
}

export class StaleParentFence {
  /** Known parent processes, by peer id and boot id. */
  readonly #met = new BoundedMap<string, KnownParentProcess>(PROCESSES_MAX)
  /** For each parent's peer id, the process whose message was last accepted. */
  readonly #current = new BoundedMap<string, { readonly epoch: number; readonly metAtMs: number }>(
    PARENTS_MAX,
  )

  meet({ peerId, boot, upMs = 0 }: ParentNodeIdentity, nowMs: number): KnownParentProcess {
    const key = `${peerId} ${boot}`
    const met = this.#met.get(key) ?? { peerId, metAtMs: nowMs, runningSinceMs: nowMs - upMs }
    this.#met.setNewest(key, met)
    return met
  }

  /** Whether to accept a message with this epoch. If so, records its sender as the parent's current process. */
  admits({ peerId, metAtMs, runningSinceMs }: KnownParentProcess, epoch: number): boolean {
    const current = this.#current.get(peerId)
    if (current?.epoch === epoch && current.metAtMs === metAtMs) return true
    if (current !== undefined && epoch < current.epoch && runningSinceMs <= current.metAtMs)
      return false
    this.#current.setNewest(peerId, { epoch, metAtMs })
    return true
  }
}
