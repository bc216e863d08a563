/** Tracks the download progress of an attempt's inputs. Only slow downloads are reported. */
import type { Clock } from '../../base/clock.ts'
import type { FetchProgressListener } from '../../store/fetcher.ts'
import type { InputFetchProgress } from '../../wire/work/work-messages.ts'

const SOON_MS = 2_000

export class InputDownloadMeter implements FetchProgressListener {
  readonly #clock: Clock
  readonly #sinceMs: number
  #bytes = 0
  #ofBytes = 0

  constructor(clock: Clock) {
    this.#clock = clock
    this.#sinceMs = clock.nowMs()
  }

  missing(byteCount: number): void {
    this.#ofBytes += byteCount
  }
  came(byteCount: number): void {
    this.#bytes = Math.min(this.#bytes + byteCount, this.#ofBytes)
  }

  get told(): InputFetchProgress | undefined {
    const isLong = this.#clock.nowMs() - this.#sinceMs >= SOON_MS
    return isLong ? { bytes: this.#bytes, ofBytes: this.#ofBytes } : undefined
  }
}
