/** Reports this node's failing background tasks, its full store and its outdated peers to the root. A healthy node sends nothing. */
import type { BackgroundTasks } from '../../base/background-tasks.ts'
import { truncateText } from '../../base/truncate-text.ts'
import {
  FAILING_TASKS_MAX,
  HEALTH_TEXT_MAX,
  type FailingTask,
  type NodeHealth,
} from '../../wire/api/node-health.ts'
import { encodeCall, type AskJson } from '../../wire/routes/route-call.ts'
import { HEARTBEAT_MS } from '../../wire/work/work-messages.ts'
import type { StoreSpaceMonitor } from './store-space-monitor.ts'
import type { OutdatedPeers } from '../trust/outdated-peers.ts'

interface HealthReporterDeps {
  readonly tasks: BackgroundTasks
  readonly spaceMonitor: Pick<StoreSpaceMonitor, 'now'>
  readonly outdated: Pick<OutdatedPeers, 'problems'>
  readonly self: { readonly name: string; readonly peerId: string }
  /** Sends an API request to the root as this node. */
  readonly ask: AskJson
}

const bounded = (text: string): string => truncateText(text, HEALTH_TEXT_MAX - 1).toWellFormed()

export const failingTasksOf = (tasks: BackgroundTasks, node: string): FailingTask[] =>
  tasks
    .failing()
    .slice(0, FAILING_TASKS_MAX)
    .map((failure) => ({ node, ...failure, error: bounded(failure.error) }))

export class HealthReporter {
  readonly #deps: HealthReporterDeps
  #wasWell = true

  constructor(deps: HealthReporterDeps) {
    this.#deps = deps
  }

  beat(): void {
    this.#deps.tasks.run('health-report', () => this.#send(), {
      backoff: { firstMs: HEARTBEAT_MS, maxMs: 2 * HEARTBEAT_MS },
      // The status of this node lists its problems without the root.
      isExpected: () => true,
    })
  }

  async #send(): Promise<void> {
    const { tasks, spaceMonitor, self, ask } = this.#deps
    const { state, note } = spaceMonitor.now
    const outdated = this.#deps.outdated.problems().map(bounded)
    const body: NodeHealth = {
      node: self.peerId,
      tasks: failingTasksOf(tasks, self.name),
      ...(state === 'full' && { full: bounded(note) }),
      ...(outdated.length > 0 && { outdated }),
    }
    const isWell = body.tasks.length + outdated.length === 0 && state !== 'full'
    if (isWell && this.#wasWell) return
    // A recovery is reported only once, since the root also lets reports expire.
    this.#wasWell = isWell
    await ask(...encodeCall('POST /api/node-health', { body }))
  }
}
