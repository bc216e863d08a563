/**
 * Refuses the orders of a parent process that a later process with the same identity has replaced.
 *
 * Each start of a node has a higher epoch than the one in its journal. A lower epoch alone does not prove that a process
 * is stale, since the journal may have been restored from a backup. So a process is refused only if it also was running
 * already when this node first met the one with the higher epoch. That is decided on the monotonic clock of this node.
 */
import { remember } from '../../base/oldest.ts'
import type { ParentProcess } from '../state/events.ts'

/** Parents, and processes of all parents, that are remembered. */
const PARENTS_MAX = 64
const PROCESSES_MAX = 256

export interface MetProcess {
  readonly peerId: string
  /** When this node first connected to it. */
  readonly metAtMs: number
  /** It was running at this time, and perhaps earlier. */
  readonly runningSinceMs: number
}

export class Fence {
  /** By peer id and boot. */
  readonly #met = new Map<string, MetProcess>()
  /** By peer id: the process whose orders were accepted last. */
  readonly #current = new Map<string, { readonly epoch: number; readonly metAtMs: number }>()

  meet({ peerId, boot, upMs = 0 }: ParentProcess, nowMs: number): MetProcess {
    const key = `${peerId} ${boot}`
    const met = this.#met.get(key) ?? { peerId, metAtMs: nowMs, runningSinceMs: nowMs - upMs }
    remember(this.#met, key, met, PROCESSES_MAX)
    return met
  }

  /** Whether an order with this epoch counts. If it does, its sender is the current process from now on. */
  admits({ peerId, metAtMs, runningSinceMs }: MetProcess, epoch: number): boolean {
    const current = this.#current.get(peerId)
    if (current?.epoch === epoch && current.metAtMs === metAtMs) return true
    if (current !== undefined && epoch < current.epoch && runningSinceMs <= current.metAtMs)
      return false
    remember(this.#current, peerId, { epoch, metAtMs }, PARENTS_MAX)
    return true
  }
}
