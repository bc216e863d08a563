/**
 * The traffic and size of each cache over time, by tool and by user, at the root. It is written to a file once a minute,
 * so a crash loses a minute of counts.
 */
import { readFile } from 'node:fs/promises'
import type { Logger } from 'pino'
import * as z from 'zod'
import { SerialQueue } from '../../../io/async/serial-queue.ts'
import type { Clock } from '../../../base/clock.ts'
import { hasCode } from '../../../base/errors.ts'
import { replaceFileAsync } from '../../../io/fs/replace-file.ts'
import type { TrafficCount } from '../../../wire/caches/cache-catalog.ts'
import {
  addTraffic,
  noTraffic,
  OTHER_USERS_LABEL,
  TrafficTimeRange,
  TRAFFIC_TIME_RANGES,
  Traffic,
  type CacheDetail,
  type TrafficSeries,
} from '../../../wire/caches/caches.ts'

const MINUTE_MS = 60_000
const STEPS: Readonly<
  Record<TrafficTimeRange, { readonly stepMs: number; readonly count: number }>
> = {
  '2h': { stepMs: MINUTE_MS, count: 120 },
  '1d': { stepMs: 15 * MINUTE_MS, count: 96 },
  '30d': { stepMs: 360 * MINUTE_MS, count: 120 },
}
/** Maximum number of users counted separately per interval and per view. The rest are aggregated. */
const USERS_MAX = 32
const STORE_MS = MINUTE_MS

const Sums = z.array(z.tuple([z.string(), Traffic]))
/** Traffic in one interval. `at` is its index since the Unix epoch, and `bytes` the last reported cache size. */
const Step = z.object({ at: z.int(), tools: Sums, users: Sums, bytes: z.int().optional() })
type Step = z.infer<typeof Step>
const Stored = z.array(z.tuple([z.string(), z.record(TrafficTimeRange, z.array(Step))]))

export class TrafficHistory {
  readonly #clock: Clock
  readonly #log: Logger
  readonly #file: string
  /** Non-empty intervals by cache name, oldest first. */
  #caches = new Map<string, Record<TrafficTimeRange, Step[]>>()
  #changedAtMs: number | undefined
  readonly #storing = new SerialQueue()

  constructor({ clock, log }: { readonly clock: Clock; readonly log: Logger }, file: string) {
    this.#clock = clock
    this.#log = log
    this.#file = file
  }

  /** Loads the history file; starts empty if it is unreadable. */
  async load(): Promise<void> {
    try {
      this.#caches = new Map(Stored.parse(JSON.parse(await readFile(this.#file, 'utf8'))))
    } catch (error) {
      if (!hasCode(error, 'ENOENT')) this.#log.warn({ err: error }, 'the history of caches is lost')
    }
  }

  count({ cache, tool, user, traffic }: TrafficCount): void {
    for (const { tools, users } of this.#currentSteps(cache)) {
      addTraffic(sumOf(tools, tool), traffic)
      const hasRoom = users.length < USERS_MAX || users.some(([name]) => name === user)
      addTraffic(sumOf(users, hasRoom ? user : OTHER_USERS_LABEL), traffic)
    }
  }

  noteSize(cache: string, bytes: number): void {
    const last = this.#caches.get(cache)?.['2h'].findLast((step) => step.bytes !== undefined)
    if (last?.bytes !== bytes) for (const step of this.#currentSteps(cache)) step.bytes = bytes
  }

  remove(cache: string): void {
    this.#caches.delete(cache)
    this.#changedAtMs ??= this.#clock.nowMs()
  }

  #currentSteps(cache: string): Step[] {
    const spans = this.#caches.getOrInsertComputed(cache, () => ({ '2h': [], '1d': [], '30d': [] }))
    this.#changedAtMs ??= this.#clock.nowMs()
    return TRAFFIC_TIME_RANGES.map((span) => {
      const { stepMs, count } = STEPS[span]
      const at = Math.floor(this.#clock.wallMs() / stepMs)
      const steps = spans[span]
      const last = steps.at(-1)
      if (last !== undefined && last.at >= at) return last
      const step: Step = { at, tools: [], users: [], bytes: last?.bytes }
      // Keep one extra interval, which records the cache's size at the start of the displayed period.
      spans[span] = [...steps.slice(-count), step]
      return step
    })
  }

  view(cache: string, span: TrafficTimeRange): CacheDetail['history'] {
    const { stepMs, count } = STEPS[span]
    const first = Math.floor(this.#clock.wallMs() / stepMs) - count + 1
    const known = this.#caches.get(cache)?.[span] ?? []
    const steps = known.filter(({ at }) => at >= first && at < first + count)
    const seriesOf = (
      sums: (step: Step) => Step['tools'],
      nameOf = (name: string): string => name,
    ): TrafficSeries[] => {
      const all = new Map<string, TrafficSeries>()
      for (const step of steps)
        for (const [name, traffic] of sums(step)) {
          const series = all.get(nameOf(name)) ?? emptySeries(nameOf(name), count)
          all.set(series.name, series)
          const at = step.at - first
          addTraffic(series.traffic, traffic)
          series.hits[at] = (series.hits[at] ?? 0) + traffic.hits
          series.misses[at] = (series.misses[at] ?? 0) + traffic.misses
        }
      return [...all.values()].toSorted((a, b) => callsOf(b) - callsOf(a))
    }
    const busiest = new Set(
      seriesOf(({ users }) => users)
        .slice(0, USERS_MAX)
        .map(({ name }) => name),
    )
    return {
      span,
      stepMs,
      from: new Date(first * stepMs).toISOString(),
      all:
        seriesOf(
          ({ tools }) => tools,
          () => 'all',
        )[0] ?? emptySeries('all', count),
      tools: seriesOf(({ tools }) => tools),
      users: seriesOf(
        ({ users }) => users,
        (name) => (busiest.has(name) ? name : OTHER_USERS_LABEL),
      ),
      bytes: Array.from(
        { length: count },
        (_, index) => known.findLast(({ at }) => at <= first + index)?.bytes ?? null,
      ),
    }
  }

  /** Whether the file has been out of date for a while. */
  get isDue(): boolean {
    return this.#clock.nowMs() - (this.#changedAtMs ?? Infinity) >= STORE_MS
  }

  /** Writes the history file if it has changed. */
  store(): Promise<void> {
    return this.#storing.run(async () => {
      const changedAtMs = this.#changedAtMs
      if (changedAtMs === undefined) return
      this.#changedAtMs = undefined
      try {
        await replaceFileAsync(this.#file, JSON.stringify([...this.#caches]), 0o600)
      } catch (error) {
        this.#changedAtMs = changedAtMs
        throw error
      }
    })
  }
}

function sumOf(sums: Step['tools'], name: string): Traffic {
  const known = sums.find(([other]) => other === name)?.[1]
  if (known !== undefined) return known
  const traffic = noTraffic()
  sums.push([name, traffic])
  return traffic
}

const callsOf = ({ traffic: { hits, misses, writes } }: TrafficSeries): number =>
  hits + misses + writes

const emptySeries = (name: string, count: number): TrafficSeries => ({
  name,
  traffic: noTraffic(),
  hits: Array.from({ length: count }, () => 0),
  misses: Array.from({ length: count }, () => 0),
})
