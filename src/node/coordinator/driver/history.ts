/** `GET /api/history`: the load of this coordinator's mesh over time. Kept in memory, so a restart clears it. */
import { MeshError } from '../../../base/errors.ts'
import {
  HISTORY_MINUTES_MAX,
  type UtilizationHistory,
  type UtilizationSample,
} from '../../../wire/work/timeline.ts'

const SAMPLES_MAX = 360
const FINE_MS = 10_000
const COARSE_MS = (HISTORY_MINUTES_MAX * 60_000) / SAMPLES_MAX
const MINUTES_DEFAULT = 60

export interface MeshLoadSnapshot {
  readonly cpus: { readonly total: number; readonly busy: number }
  readonly jobs: { readonly running: number; readonly waiting: number }
  /** Number of jobs ended since startup, by outcome. */
  readonly ended: ReadonlyMap<string, number>
}

export class LoadHistory {
  readonly #fine = new Steps(FINE_MS)
  readonly #coarse = new Steps(COARSE_MS)
  #ended: ReadonlyMap<string, number> = new Map()

  /** Records the current load. Called once per heartbeat. */
  take(wallMs: number, { cpus, jobs, ended }: MeshLoadSnapshot): void {
    const since = (how: string): number => (ended.get(how) ?? 0) - (this.#ended.get(how) ?? 0)
    const look: Look = {
      gauges: [cpus.total, cpus.busy, jobs.running, jobs.waiting],
      counts: [since('built'), since('cached'), since('failed')],
    }
    this.#ended = new Map(ended)
    this.#fine.add(wallMs, look)
    this.#coarse.add(wallMs, look)
  }

  /** Returns the samples of the last `minutes`. Throws MESH0002 for an invalid value. */
  view(minutes: string | null): UtilizationHistory {
    const span = minutes === null || minutes === '' ? MINUTES_DEFAULT : Number(minutes)
    if (!Number.isInteger(span) || span < 1 || span > HISTORY_MINUTES_MAX)
      throw new MeshError(
        'MESH0002',
        `minutes "${minutes}" is no whole number from 1 to ${HISTORY_MINUTES_MAX}`,
      )
    const steps = span * 60_000 <= SAMPLES_MAX * FINE_MS ? this.#fine : this.#coarse
    const count = Math.ceil((span * 60_000) / steps.stepMs)
    return { v: 1, stepMs: steps.stepMs, samples: steps.samples.slice(-count) }
  }
}

interface Look {
  readonly gauges: readonly [cpus: number, busy: number, running: number, waiting: number]
  readonly counts: readonly [built: number, cached: number, failed: number]
}

/** Aggregates load measurements into one sample per interval. */
class Steps {
  readonly stepMs: number
  readonly samples: UtilizationSample[] = []
  #looks: Look[] = []
  #endMs = 0

  constructor(stepMs: number) {
    this.stepMs = stepMs
  }

  add(wallMs: number, look: Look): void {
    const endMs = Math.ceil(wallMs / this.stepMs) * this.stepMs
    if (endMs !== this.#endMs && this.#looks.length > 0) this.#close()
    this.#endMs = endMs
    this.#looks.push(look)
  }

  #close(): void {
    const looks = this.#looks
    this.#looks = []
    const mean = (at: 0 | 1 | 2 | 3): number =>
      Math.round((10 * looks.reduce((sum, { gauges }) => sum + gauges[at], 0)) / looks.length) / 10
    const sum = (at: 0 | 1 | 2): number =>
      looks.reduce((total, { counts }) => total + counts[at], 0)
    this.samples.push({
      at: this.#endMs,
      cpus: mean(0),
      busy: mean(1),
      running: mean(2),
      waiting: mean(3),
      built: sum(0),
      cached: sum(1),
      failed: sum(2),
    })
    if (this.samples.length > SAMPLES_MAX) this.samples.shift()
  }
}
