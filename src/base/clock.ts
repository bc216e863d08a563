/** Time as a dependency: the one place of the daemon and the client that reads clocks and sets timers. */

/** A cancellable timer; disposing it after it fired is harmless. */
export interface Timer {
  cancel(): void
}

export interface Clock {
  /** Monotonic integer milliseconds since an arbitrary start: for leases, timeouts and durations. */
  nowMs(): number
  /** Milliseconds since the Unix epoch: for display, certificates and decay only. */
  wallMs(): number
  /** Calls `fire` once, `delayMs` from now. Timers do not keep the process alive. */
  setTimer(delayMs: number, fire: () => void): Timer
}

/** The machine's own clocks. */
export function systemClock(): Clock {
  return {
    nowMs: () => Math.floor(performance.now()),
    wallMs: () => Date.now(),
    setTimer(delayMs, fire) {
      const timer = setTimeout(fire, Math.max(0, delayMs))
      timer.unref()
      return { cancel: () => clearTimeout(timer) }
    },
  }
}

/** The time of the system's clock with fractions: for what is over before a millisecond has passed. */
export const exactMs = (): number => performance.now()

/** The processor time of this thread, in steps of the kernel's tick. It stands still while the process does. */
export function threadMs(): number {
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
 * A timer for the time that somebody else is given. It runs in two halves, so that a process that stood still does not
 * blame the other side: it still has one half left, in which it reads the answer that has come meanwhile.
 */
export function setLimit(clock: Clock, limitMs: number, fire: () => void): Timer {
  const halfMs = Math.floor(limitMs / 2)
  let timer = clock.setTimer(limitMs - halfMs, () => {
    timer = clock.setTimer(halfMs, fire)
  })
  return { cancel: () => timer.cancel() }
}

/** A signal that aborts when `heard` was not called for `limitMs`. Its timer ends when the signal is disposed of. */
export function silenceLimit(
  clock: Clock,
  limitMs: number,
  reason: () => Error,
  parent?: AbortSignal,
): Disposable & { readonly signal: AbortSignal; readonly heard: () => void } {
  const controller = new AbortController()
  let heardAtMs = clock.nowMs()
  let timer: Timer | undefined
  // One timer serves any number of calls of `heard`.
  const arm = (): void => {
    timer = setLimit(clock, heardAtMs + limitMs - clock.nowMs(), () => {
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

/** A deadline as a signal. It ends with the block that has it, so that no timer lingers. */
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
  const timer = setLimit(clock, delayMs, () => controller.abort(reason()))
  return {
    signal: controller.signal,
    [Symbol.dispose]() {
      timer.cancel()
      parent?.removeEventListener('abort', onAbort)
    },
  }
}
