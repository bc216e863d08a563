/** Computes each node's effective state: its reported state, unless it is drained, ignores commands, is quarantined or refuses all jobs. */
import type { NodeState } from '../../wire/api/api.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import { drainNote, type Drains } from './drains.ts'
import type { Quarantine } from './quarantine.ts'
import type { JobRefusalTracker } from './refusals.ts'
import { isAttemptLive } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'

interface Deps {
  readonly drains: Drains
  readonly quarantine: Quarantine
  readonly refusals: JobRefusalTracker
}

export class NodeStateUpdater {
  readonly #context: SchedulerContext
  readonly #deps: Deps

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  /** Recomputes the state of each node marked as changed. */
  settle(): void {
    const { marks } = this.#context
    for (let node = marks.standing.take(); node !== undefined; node = marks.standing.take())
      if (node.connected) this.#refresh(node)
  }

  #refresh(node: NodeEntry): void {
    if (node.told.state === 'full') this.#deps.quarantine.reportedFull(node.peerId)
    const { state, note } = this.#judge(node)
    const before = node.state
    node.state = state
    node.note = note
    if (before === state) return
    const { marks } = this.#context
    marks.room.add(node)
    marks.fleetVersion += 1
    if (this.#deps.drains.of(node) !== undefined && before !== 'draining' && before !== 'drained')
      marks.drained.add(node)
  }

  #judge(node: NodeEntry): { readonly state: NodeState; readonly note: string } {
    const drain = this.#deps.drains.of(node)
    if (drain !== undefined)
      return { state: isIdle(node) ? 'drained' : 'draining', note: drainNote(drain) }
    if (node.told.state === 'draining') return node.told
    if (node.ignoresOrders)
      return { state: 'full', note: 'it ignores the orders of its parent: see mesh status there' }
    const quarantined = this.#deps.quarantine.of(node)
    if (quarantined !== undefined) return { state: 'quarantined', note: quarantined.reason }
    const refusal = this.#deps.refusals.ofNode(node.peerId)
    if (refusal !== undefined)
      return { state: 'full', note: `it refuses all jobs for now: ${refusal.reason}` }
    return node.told
  }
}

/** Whether the node has no known running attempts. */
function isIdle(node: NodeEntry): boolean {
  if (node.running.size > 0) return false
  for (const attempt of node.attempts) if (isAttemptLive(attempt)) return false
  for (const { finished } of node.relayed.values()) if (finished === undefined) return false
  return true
}
