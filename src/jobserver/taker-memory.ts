/** The layout of the memory that token-reclaimer.ts shares with its threads: integers, changed only with Atomics. */

/** Maximum number of builds from which jobserver tokens are being reclaimed at once. */
export const RECLAIM_FIFOS_MAX = 1024
/** Index of the counter on which idle threads wait; incremented to wake them. */
export const WAKE_COUNTER_INDEX = 0
/** Offsets of arrays with one element per FIFO: its file descriptor, and the number of job tokens to reclaim. */
export const FIFO_FD_OFFSET = 1
export const TOKENS_OWED_OFFSET = FIFO_FD_OFFSET + RECLAIM_FIFOS_MAX
/** Offsets of arrays with one element per FIFO: the thread that reads it, and a flag that tells that thread to stop. */
export const READER_THREAD_OFFSET = TOKENS_OWED_OFFSET + RECLAIM_FIFOS_MAX
export const STOP_READING_OFFSET = READER_THREAD_OFFSET + RECLAIM_FIFOS_MAX
export const SHARED_MEMORY_BYTES = 4 * (STOP_READING_OFFSET + RECLAIM_FIFOS_MAX)
/** Marks a FIFO that no thread is reading; threads are numbered from 1. */
export const NO_READER_THREAD = 0

export interface ReclaimerThreadData {
  readonly shared: SharedArrayBuffer
  readonly thread: number
}
export interface TokensReclaimed {
  readonly slot: number
  readonly count: number
}
