/**
 * Benchmarks one CPU of this machine relative to the reference machine: a fixed mix of integer, floating point and
 * memory work for 0.1 s in its own thread. It is a first estimate, which the scheduler refines from real job durations.
 */
import { extname, join } from 'node:path'
import { Worker } from 'node:worker_threads'
import { lazyResource } from '../../base/lazy-resource.ts'

/** Work units that the reference machine completes per measurement. Must not change between mesh versions. */
const REFERENCE_PIECES = 500

/** Returns the relative CPU speed, measured once per process. Rejects if the benchmark thread cannot start. */
export const measureCpuSpeed: () => Promise<number> = lazyResource(measure).get

async function measure(): Promise<number> {
  const program = join(import.meta.dirname, `speed-thread${extname(import.meta.filename)}`)
  const worker = new Worker(program, { name: 'speed', execArgv: [] })
  worker.unref()
  const pieces = await new Promise<number>((resolve, reject) => {
    worker.once('message', (count: unknown) => {
      if (typeof count === 'number' && count > 0) resolve(count)
    })
    worker.once('error', reject)
    worker.once('exit', () => reject(new Error('the thread that measures the speed told nothing')))
  })
  return pieces / REFERENCE_PIECES
}
