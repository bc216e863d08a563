/** Counts what this node's clients do with caches, and reports it to the root with the state of its replica. */
import {
  isPeerUnavailable,
  type BackgroundTask,
  type BackgroundTasks,
} from '../../base/background-tasks.ts'
import type { Clock } from '../../base/clock.ts'
import { hasCode } from '../../base/errors.ts'
import {
  TRAFFIC_COUNTS_MAX,
  type CacheReport,
  type TrafficCount,
  type ReplicaState,
} from '../../wire/caches/cache-catalog.ts'
import {
  addTraffic,
  noTraffic,
  OTHER_USERS_LABEL,
  type CacheClientKind,
  type Traffic,
} from '../../wire/caches/caches.ts'
import { encodeCall, type AskJson } from '../../wire/routes/route-call.ts'

const DELAY_MS = 200
/** Minimum interval between a cache replica's reports. Other nodes, which may be thousands, report less often. */
const REPLICA_GAP_MS = 1_000
const GAP_MS = 5_000
const RETRY = { firstMs: 5_000, maxMs: 10_000 }
/** Maximum number of per-user rows. Further users are merged into one row per cache and tool. */
const USERS_MAX = TRAFFIC_COUNTS_MAX / 5

interface ReporterDeps {
  readonly clock: Clock
  readonly tasks: BackgroundTasks
  readonly ask: AskJson
  readonly replicaState: () => Promise<ReplicaState | undefined>
}

export class CacheReporter implements Disposable {
  /** Traffic since the start, by cache and tool. */
  readonly totals = new Map<string, Map<CacheClientKind, Traffic>>()
  readonly #deps: ReporterDeps
  readonly #selfId: string
  #counts = new Map<string, TrafficCount>()
  readonly #task: BackgroundTask
  /** When the first change occurred that is not reported yet. */
  #changedAtMs: number | undefined
  #notBeforeMs = 0

  constructor(deps: ReporterDeps, selfId: string) {
    this.#deps = deps
    this.#selfId = selfId
    this.#task = deps.tasks.start('cache-report', () => this.#send(), {
      afterMs: Infinity,
      backoff: RETRY,
      isExpected: (error) => isPeerUnavailable(error) || hasCode(error, 'MESH0603'),
    })
  }

  count(of: Omit<TrafficCount, 'traffic'>, traffic: Partial<Traffic>): void {
    const tools = this.totals.get(of.cache) ?? new Map<CacheClientKind, Traffic>()
    this.totals.set(
      of.cache,
      tools.set(of.tool, addTraffic(tools.get(of.tool) ?? noTraffic(), traffic)),
    )
    this.#add(of, traffic)
    this.due()
  }

  #add({ cache, tool, user }: Omit<TrafficCount, 'traffic'>, traffic: Partial<Traffic>): void {
    const key = `${cache} ${tool} ${user}`
    const known = this.#counts.get(key)
    if (known !== undefined) addTraffic(known.traffic, traffic)
    else if (this.#counts.size >= USERS_MAX && user !== OTHER_USERS_LABEL)
      this.#add({ cache, tool, user: OTHER_USERS_LABEL }, traffic)
    else if (this.#counts.size < TRAFFIC_COUNTS_MAX)
      this.#counts.set(key, { cache, tool, user, traffic: addTraffic(noTraffic(), traffic) })
  }

  due(): void {
    if (this.#changedAtMs !== undefined) return
    this.#changedAtMs = this.#deps.clock.nowMs()
    this.#task.wake()
  }

  /** Sends a report if one is due, and returns the time until the next. */
  async #send(): Promise<number> {
    const { clock, ask, replicaState } = this.#deps
    const dueAtMs = Math.max((this.#changedAtMs ?? Infinity) + DELAY_MS, this.#notBeforeMs)
    if (dueAtMs > clock.nowMs()) return dueAtMs - clock.nowMs()
    const changedAtMs = this.#changedAtMs
    const counts = [...this.#counts.values()]
    this.#counts = new Map()
    this.#changedAtMs = undefined
    try {
      const replica = await replicaState()
      const report: CacheReport = { node: this.#selfId, counts, ...(replica && { replica }) }
      if (counts.length > 0 || replica !== undefined)
        await ask(...encodeCall('POST /api/cache-report', { body: report }))
      this.#notBeforeMs = clock.nowMs() + (replica === undefined ? GAP_MS : REPLICA_GAP_MS)
      return Infinity
    } catch (error) {
      for (const counted of counts) this.#add(counted, counted.traffic)
      this.#changedAtMs = changedAtMs
      throw error
    }
  }

  /** Cancels the retry delay and schedules a report. Called when a new catalog shows that the root is reachable. */
  rootAnswered(): void {
    this.#notBeforeMs = 0
    this.due()
    this.#task.retryNow()
  }

  [Symbol.dispose](): void {
    this.#task.stop()
  }
}
