/** Rate-limits identical notices from the commands that share the resident process. */

/** Minimum interval between repeats of a line. */
const QUIET_MS = 60_000
/** Maximum number of tracked lines; the oldest is evicted. */
const LINES_MAX = 64

export class ToldLines {
  /** When each line was last printed, oldest first. */
  readonly #toldAtMs = new Map<string, number>()

  /** Returns whether the line should be printed now, and if so records it as printed. */
  isDue(line: string, nowMs: number): boolean {
    const toldAtMs = this.#toldAtMs.get(line)
    if (toldAtMs !== undefined && nowMs - toldAtMs < QUIET_MS) return false
    this.#toldAtMs.delete(line)
    this.#toldAtMs.set(line, nowMs)
    const [oldest] = this.#toldAtMs.keys()
    if (this.#toldAtMs.size > LINES_MAX && oldest !== undefined) this.#toldAtMs.delete(oldest)
    return true
  }
}
