/** Prints from time to time that outputs are being written, between the end of the last job and the end of the command. */
import type { Clock, Timer } from '../../base/clock.ts'
import { formatSize } from '../../base/units.ts'
import type { ReadBlob } from '../../files/materialize.ts'
import type { Progress } from './progress.ts'

/** Interval between "writing outputs" progress messages, and the delay before the first. */
export const DOWNLOAD_NOTICE_INTERVAL_MS = 10_000

export class OutputDownloadNotifier implements Disposable {
  readonly #clock: Clock
  readonly #progress: Pick<Progress, 'notice'>
  #bytes = 0
  #timer: Timer

  constructor(clock: Clock, progress: Pick<Progress, 'notice'>) {
    this.#clock = clock
    this.#progress = progress
    this.#timer = this.#arm()
  }

  #arm(): Timer {
    return this.#clock.setTimer(DOWNLOAD_NOTICE_INTERVAL_MS, () => {
      this.#progress.notice(`downloading the outputs: ${formatSize(this.#bytes)} written`)
      this.#timer = this.#arm()
    })
  }

  /** Wraps `read` to count the downloaded bytes. */
  counting(read: ReadBlob): ReadBlob {
    const count = (size: number): void => {
      this.#bytes += size
    }
    return async function* counted(ref) {
      for await (const bytes of read(ref)) {
        count(bytes.byteLength)
        yield bytes
      }
    }
  }

  [Symbol.dispose](): void {
    this.#timer.cancel()
  }
}
