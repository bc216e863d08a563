/** Rate-limits identical notices from the commands that share the resident process. */
import { BoundedMap } from '../../base/bounded-map.ts'

/** Minimum interval between repeats of a line. */
const QUIET_MS = 60_000
const LINES_MAX = 64

export class NoticeThrottle {
  /** When each line was last printed, oldest first. */
  readonly #toldAtMs = new BoundedMap<string, number>(LINES_MAX)

  /** Returns whether the line should be printed now, and if so records it as printed. */
  isDue(line: string, nowMs: number): boolean {
    const toldAtMs = this.#toldAtMs.get(line)
    if (toldAtMs !== undefined && nowMs - toldAtMs < QUIET_MS) return false
    this.#toldAtMs.setNewest(line, nowMs)
    return true
  }
}
