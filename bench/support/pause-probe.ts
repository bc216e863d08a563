/**
 * Preloaded into a daemon, appends a line to the file `BENCH_PAUSES` for each pause of its event loop: when it began, its
 * length, and the CPU time that the main thread used in it. The last is not inflated by a busy machine.
 */
import { appendFileSync } from 'node:fs'
import { isMainThread } from 'node:worker_threads'
import { threadCpuMs } from '../../src/base/clock.ts'

/** Short ticks cost a few percent of a core, so a benchmark that also counts CPU time sets longer ones. */
const TICK_MS = Number(process.env['BENCH_PAUSE_TICK_MS'] ?? 2)
const PAUSE_MS_MIN = TICK_MS + 3

const file = process.env['BENCH_PAUSES']
delete process.env['BENCH_PAUSES']
if (isMainThread && file !== undefined) {
  let [wallMs, cpuMs] = [Date.now(), threadCpuMs()]
  setInterval(() => {
    const pauseMs = Date.now() - wallMs
    if (pauseMs >= PAUSE_MS_MIN)
      appendFileSync(file, `${wallMs} ${pauseMs} ${threadCpuMs() - cpuMs}\n`)
    ;[wallMs, cpuMs] = [Date.now(), threadCpuMs()]
  }, TICK_MS).unref()
}
