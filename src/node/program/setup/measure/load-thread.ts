/** Worker thread of measure-scaling.ts: waits for a common start, computes for a fixed time and posts the work done. */
import { parentPort, workerData } from 'node:worker_threads'
import * as z from 'zod'
import { systemClock } from '../../../../base/clock.ts'

const { gate, windowMs } = z
  .object({ gate: z.instanceof(SharedArrayBuffer), windowMs: z.int().min(1) })
  .parse(workerData)
/** Iterations between clock checks, which take tens of µs in total. */
const STEPS = 16_384
const WARM_UP_PIECES = 200

let state = 0x9e37_79b9
function piece(): void {
  for (let step = 0; step < STEPS; step += 1) {
    state ^= state << 13
    state ^= state >>> 17
    state ^= state << 5
  }
}

const clock = systemClock()
for (let count = 0; count < WARM_UP_PIECES; count += 1) piece()
parentPort?.postMessage('ready', [])
Atomics.wait(new Int32Array(gate), 0, 0)
const endMs = clock.nowMs() + windowMs
let pieces = 0
while (clock.nowMs() < endMs) {
  piece()
  pieces += 1
}
// Use `state`, so that the computation is not optimized away.
parentPort?.postMessage(state === 0 ? 0 : pieces, [])
