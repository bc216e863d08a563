/** A daemon's view of the clock that it shares with the other daemons of its test. */
import { openSync, writeSync } from 'node:fs'
import { systemClock, type Clock, type Timer } from '../../../src/base/clock.ts'
import { readSetting, SKIP_SIGNAL, timeOf } from './clock-file.ts'

/** Node's timers fire up to this much too early. */
const EARLY_MS = 1
/** While the clock waits, a timer looks at it no more often than this. */
const LOOK_MS_MIN = 10

/** For each pending timer of this process, a function that sets it again for the time that remains. */
const pending = new Set<() => void>()
process.on(SKIP_SIGNAL, () => {
  for (const rearm of pending) rearm()
})

export class MeshClock implements Clock {
  readonly #real = systemClock()
  readonly #fd: number
  /** As with the real clock, each process counts from its own start. */
  readonly #originMs: number

  constructor(path: string) {
    this.#fd = openSync(path, 'a+')
    writeSync(this.#fd, Uint32Array.of(process.pid))
    this.#originMs = this.#sharedMs() - this.#real.nowMs()
  }

  nowMs(): number {
    return Math.floor(this.#sharedMs() - this.#originMs)
  }

  wallMs(): number {
    return this.#real.wallMs() + readSetting(this.#fd).skippedMs
  }

  setTimer(delayMs: number, fire: () => void): Timer {
    const atMs = this.#sharedMs() + delayMs
    const look = (): void => {
      const leftMs = atMs - this.#sharedMs()
      if (leftMs > EARLY_MS) {
        timer = this.#real.setTimer(Math.max(Math.ceil(leftMs), LOOK_MS_MIN), look)
        return
      }
      pending.delete(rearm)
      fire()
    }
    const rearm = (): void => {
      timer.cancel()
      timer = this.#real.setTimer(Math.ceil(atMs - this.#sharedMs()), look)
    }
    let timer = this.#real.setTimer(delayMs, look)
    pending.add(rearm)
    return {
      cancel() {
        timer.cancel()
        pending.delete(rearm)
      },
    }
  }

  #sharedMs(): number {
    return timeOf(readSetting(this.#fd))
  }
}
