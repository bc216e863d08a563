/**
 * Preloaded into mesh's processes on slow hosts. It slows their monotonic clock and their timers down as much as their CPU,
 * so that a build has as many heartbeats and batches as on real machines, and waits as long for each timer.
 * The wall clock stays, since it is compared with the times of files.
 */
import { threadName } from 'node:worker_threads'

/** `slowTimersOf` compiles this in, since the resident process gets no variables but Node's own. */
declare const HOST_SPEED: number
/** The thread that measures a CPU needs windows shorter than a time slice, or equal hosts get speeds that differ threefold. */
const speed = threadName === 'speed' ? 1 : HOST_SPEED
const DELAY_MS_MAX = 2 ** 31 - 1

for (const name of ['setTimeout', 'setInterval'] as const) {
  const real = globalThis[name]
  const slow = (fire: () => void, delayMs = 0, ...rest: []): NodeJS.Timeout =>
    real(fire, Math.min(delayMs / speed, DELAY_MS_MAX), ...rest)
  Object.assign(globalThis, { [name]: slow })
}

const now = performance.now.bind(performance)
performance.now = (): number => now() * speed

const utilization = performance.eventLoopUtilization.bind(performance)
performance.eventLoopUtilization = (since, before): ReturnType<typeof utilization> => {
  if (before !== undefined) return utilization(since, before)
  const total = utilization()
  const idle = total.idle * speed - (since?.idle ?? 0)
  const active = total.active * speed - (since?.active ?? 0)
  return { idle, active, utilization: active / (idle + active) }
}
