/** The problems that nodes have recently reported about themselves. */
import { BoundedMap } from '../../../base/bounded-map.ts'
import type { Clock } from '../../../base/clock.ts'
import type { NodeEntry } from '../../../scheduler/state/node-entry.ts'
import type { FailingTask, NodeHealth } from '../../../wire/api/node-health.ts'
import type { FullNode } from '../../../wire/api/totals.ts'
import { HEARTBEAT_MS } from '../../../wire/work/work-messages.ts'

const NODES_MAX = 1_000
const LISTED_MAX = 100
const VALID_MS = 5 * HEARTBEAT_MS

type Report = NodeHealth & { readonly name: string; readonly atMs: number }

export class HealthReports {
  readonly #clock: Clock
  readonly #reports = new BoundedMap<string, Report>(NODES_MAX)

  constructor(clock: Clock) {
    this.#clock = clock
  }

  take(name: string, health: NodeHealth): void {
    this.#reports.setNewest(health.node, { ...health, name, atMs: this.#clock.nowMs() })
  }

  failingTasks(): FailingTask[] {
    return this.#current()
      .flatMap(({ name, tasks }) => tasks.map((task) => ({ node: name, ...task })))
      .slice(0, LISTED_MAX)
  }

  outdatedPeers(): string[] {
    return this.#current()
      .flatMap(({ outdated = [] }) => outdated)
      .slice(0, LISTED_MAX)
  }

  /** Returns the full nodes among `children`, followed by those below relays. */
  fullNodes(children: ReadonlyMap<string, NodeEntry>): FullNode[] {
    return [
      ...children
        .values()
        .filter(({ state }) => state === 'full')
        .map(({ record, note }) => ({ name: record.name, note })),
      ...this.#current().flatMap(({ node, name, full }) =>
        full === undefined || children.has(node) ? [] : { name, note: full },
      ),
    ].slice(0, LISTED_MAX)
  }

  #current(): Report[] {
    const nowMs = this.#clock.nowMs()
    return [...this.#reports.values()]
      .filter(({ atMs }) => nowMs - atMs < VALID_MS)
      .toSorted((a, b) => a.name.localeCompare(b.name))
  }
}
