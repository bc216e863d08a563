/** The injectable clock. The daemon and the client read time and set timers only through this module. */

/** A cancellable timer; disposing it after it fired is harmless. */
export interface Timer {
  cancel(): void
}

export interface Clock {
  /** Monotonic integer milliseconds since an arbitrary start: for leases, timeouts and durations. */
  nowMs(): number
  /** Milliseconds since the Unix epoch: for display, certificates and decay only. */
  wallMs(): number
  /** Calls `fire` once, `delayMs` from now, however long that is. Timers do not keep the process alive. */
  setTimer(delayMs: number, fire: () => void): Timer
}

/** The longest delay of Node's timers, 24.8 days. Node fires a longer one at once. */
const TIMER_MS_MAX = 2 ** 31 - 1

export function systemClock(): Clock {
  return {
    nowMs: () => Math.floor(performance.now()),
    wallMs: () => Date.now(),
    setTimer(delayMs, fire) {
      let timer: ReturnType<typeof setTimeout>
      const arm = (leftMs: number): void => {
        timer =
          leftMs > TIMER_MS_MAX
            ? setTimeout(arm, TIMER_MS_MAX, leftMs - TIMER_MS_MAX)
            : setTimeout(fire, leftMs)
        timer.unref()
      }
      arm(Math.max(0, delayMs))
      return { cancel: () => clearTimeout(timer) }
    },
  }
}

/** Returns monotonic time with sub-millisecond precision. */
export const preciseNowMs = (): number => performance.now()

/** Returns this thread's CPU time, at kernel tick resolution. It does not advance while the process is suspended. */
export function threadCpuMs(): number {
  const { user, system } = process.threadCpuUsage()
  return (user + system) / 1000
}

/** Resolves after `delayMs`; rejects with the signal's reason when it aborts first. */
export function sleep(clock: Clock, delayMs: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve, reject) => {
    if (signal?.aborted) {
      reject(signal.reason)
      return
    }
    const onAbort = (): void => {
      timer.cancel()
      reject(signal?.reason)
    }
    const timer = clock.setTimer(delayMs, () => {
      signal?.removeEventListener('abort', onAbort)
      resolve()
    })
    signal?.addEventListener('abort', onAbort, { once: true })
  })
}

/**
 * Sets a timeout for a peer. It runs as two consecutive halves, so that after this process stalls, it still has time to
 * read a response that arrived meanwhile.
 */
export function setPeerTimeout(clock: Clock, limitMs: number, fire: () => void): Timer {
  let timer = clock.setTimer(Math.ceil(limitMs / 2), () => {
    timer = clock.setTimer(Math.floor(limitMs / 2), fire)
  })
  return { cancel: () => timer.cancel() }
}

/** Creates an idle timeout: its signal aborts if `heard` is not called for `limitMs`. Dispose of it to stop the timer. */
export function idleDeadline(
  clock: Clock,
  limitMs: number,
  reason: () => Error,
  parent?: AbortSignal,
): Disposable & { readonly signal: AbortSignal; readonly heard: () => void } {
  const controller = new AbortController()
  let heardAtMs = clock.nowMs()
  let timer: Timer | undefined
  // Re-arm only when the timer fires, so that reporting activity (`heard`) sets no new timer.
  const arm = (): void => {
    timer = setPeerTimeout(clock, heardAtMs + limitMs - clock.nowMs(), () => {
      if (clock.nowMs() - heardAtMs >= limitMs) controller.abort(reason())
      else arm()
    })
  }
  if (limitMs < Infinity) arm()
  return {
    signal: AbortSignal.any([controller.signal, ...(parent === undefined ? [] : [parent])]),
    heard() {
      heardAtMs = clock.nowMs()
    },
    [Symbol.dispose]: () => timer?.cancel(),
  }
}

/** Returns a signal that aborts after `delayMs`. Declare it with `using`, so that its timer ends with the scope. */
export function deadline(
  clock: Clock,
  delayMs: number,
  reason: () => Error,
  parent?: AbortSignal,
): Disposable & { readonly signal: AbortSignal } {
  const controller = new AbortController()
  const onAbort = (): void => controller.abort(parent?.reason)
  if (parent?.aborted) controller.abort(parent.reason)
  else parent?.addEventListener('abort', onAbort, { once: true })
  const timer = setPeerTimeout(clock, delayMs, () => controller.abort(reason()))
  return {
    signal: controller.signal,
    [Symbol.dispose]() {
      timer.cancel()
      parent?.removeEventListener('abort', onAbort)
    },
  }
}
