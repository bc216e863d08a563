/** The layout of the memory that token-taker.ts shares with its threads: integers, changed only with Atomics. */

/** Maximum number of builds from which jobserver tokens are being reclaimed at once. */
export const SLOTS_MAX = 1024
/** Index of the counter on which idle threads wait; incremented to wake them. */
export const WAKE = 0
/** Offsets of per-slot arrays: the FIFO's descriptor, and the number of tokens owed. */
export const FD = 1
export const DEBT = FD + SLOTS_MAX
/** Offsets of per-slot arrays: the thread that reads the FIFO, and a flag that asks it to leave. */
export const OWNER = DEBT + SLOTS_MAX
export const SHOULD_LEAVE = OWNER + SLOTS_MAX
export const MEMORY_BYTES = 4 * (SHOULD_LEAVE + SLOTS_MAX)
/** Owner value of an unclaimed slot; threads are numbered from 1. */
export const NO_OWNER = 0

export interface TakerData {
  readonly shared: SharedArrayBuffer
  readonly thread: number
}
export interface TokensReclaimed {
  readonly slot: number
  readonly count: number
}
