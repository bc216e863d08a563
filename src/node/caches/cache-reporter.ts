/** Counts what this node's clients do with caches, and reports it to the root with the state of its replica. */
import type { Logger } from 'pino'
import type { Clock, Timer } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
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
const RETRY_MS = 10_000
/** Maximum number of per-user rows. Further users are merged into one row per cache and tool. */
const USERS_MAX = TRAFFIC_COUNTS_MAX / 5

interface ReporterDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly ask: AskJson
  readonly replicaState: () => Promise<ReplicaState | undefined>
}

export class CacheReporter implements Disposable {
  /** Traffic since the start, by cache and tool. */
  readonly totals = new Map<string, Map<CacheClientKind, Traffic>>()
  readonly #deps: ReporterDeps
  readonly #selfId: string
  #counts = new Map<string, TrafficCount>()
  #timer: Timer | undefined
  #isSending = false
  #isDue = false
  #isClosed = false
  #notBeforeMs = 0

  constructor(deps: ReporterDeps, selfId: string) {
    this.#deps = deps
    this.#selfId = selfId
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
    this.#isDue = true
    if (this.#timer !== undefined || this.#isSending || this.#isClosed) return
    const { clock } = this.#deps
    const delayMs = Math.max(DELAY_MS, this.#notBeforeMs - clock.nowMs())
    this.#timer = clock.setTimer(delayMs, () => void this.#send())
  }

  async #send(): Promise<void> {
    const { clock, log, ask, replicaState } = this.#deps
    const counts = [...this.#counts.values()]
    this.#counts = new Map()
    this.#timer = undefined
    this.#isDue = false
    this.#isSending = true
    try {
      const replica = await replicaState()
      const report: CacheReport = { node: this.#selfId, counts, ...(replica && { replica }) }
      if (counts.length > 0 || replica !== undefined)
        await ask(...encodeCall('POST /api/cache-report', { body: report }))
      this.#notBeforeMs = clock.nowMs() + (replica === undefined ? GAP_MS : REPLICA_GAP_MS)
    } catch (error) {
      log.debug({ reason: messageOf(error) }, 'the use of caches was not reported')
      for (const counted of counts) this.#add(counted, counted.traffic)
      this.#notBeforeMs = clock.nowMs() + RETRY_MS
      this.#isDue = true
    }
    this.#isSending = false
    if (this.#isDue) this.due()
  }

  /** Cancels the retry delay and schedules a report. Called when a new catalog shows that the root is reachable. */
  rootAnswered(): void {
    this.#timer?.cancel()
    this.#timer = undefined
    this.#notBeforeMs = 0
    this.due()
  }

  [Symbol.dispose](): void {
    this.#isClosed = true
    this.#timer?.cancel()
  }
}
