/**
 * The benchmark thread of measure-speed.ts: counts units of fixed work in a short window, and posts the best of several
 * windows, since other load can only lower a count.
 */
import { parentPort } from 'node:worker_threads'
import { systemClock } from '../../base/clock.ts'

const WINDOWS = 26
const WINDOW_MS = 3
/** Steps per work unit. A unit takes a few µs, so a window holds several hundred. */
const STEPS = 2_048
/** Length of the benchmark's array. At 256 KiB it exceeds the L1 cache and fits in L2. */
const CELLS = 32 * 1024

const clock = systemClock()
const cells = new Float64Array(CELLS).fill(1)
let state = 0x9e37_79b9

function piece(): void {
  for (let step = 0; step < STEPS; step += 1) {
    state ^= state << 13
    state ^= state >>> 17
    state ^= state << 5
    const at = state & (CELLS - 1)
    cells[at] = (cells[at] ?? 0) * 0.999 + (Math.imul(state, 31) & 255)
  }
}

/** Counts the work units in one window. Starts on a tick, because the clock has millisecond resolution. */
function countPieces(): number {
  const before = clock.nowMs()
  let startMs = before
  while (startMs === before) startMs = clock.nowMs()
  let count = 0
  while (clock.nowMs() < startMs + WINDOW_MS) {
    piece()
    count += 1
  }
  return count
}

let best = 0
for (let window = 0; window < WINDOWS; window += 1) best = Math.max(best, countPieces())
// Use the computed values, so that the work is not optimized away.
parentPort?.postMessage(cells.every(Number.isFinite) ? best : 0, [])
