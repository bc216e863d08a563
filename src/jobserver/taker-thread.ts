/**
 * A thread that blocks on a build's FIFO to reclaim owed tokens; polling would lose every race against the build's
 * jobs, which block on the same byte. It stays until nothing is owed, or until another build needs it.
 */
import { readSync } from 'node:fs'
import { setPriority } from 'node:os'
import { parentPort, workerData } from 'node:worker_threads'
import { hasCode } from '../base/errors.ts'
import {
  STOP_READING_OFFSET,
  TOKENS_OWED_OFFSET,
  FIFO_FD_OFFSET,
  NO_READER_THREAD,
  READER_THREAD_OFFSET,
  RECLAIM_FIFOS_MAX,
  WAKE_COUNTER_INDEX,
  type ReclaimerThreadData,
} from './taker-memory.ts'

const READ_BYTES_MAX = 256
/** Nice value of the thread. A high priority is harmless, since it runs for microseconds at a time. */
const PRIORITY = -19

const { shared, thread }: ReclaimerThreadData = workerData
const memory = new Int32Array(shared)
const bytes = Buffer.alloc(READ_BYTES_MAX)
hurry()

for (let slot = 0; ;) {
  const seen = Atomics.load(memory, WAKE_COUNTER_INDEX)
  const next = claimAfter(slot)
  if (next === undefined) {
    Atomics.wait(memory, WAKE_COUNTER_INDEX, seen)
    continue
  }
  slot = next
  // Reread the owed token count after claiming the FIFO. If it drops later, the main thread unblocks us.
  let owed = Atomics.load(memory, TOKENS_OWED_OFFSET + slot)
  while (owed > 0 && Atomics.load(memory, STOP_READING_OFFSET + slot) === 0) {
    const fd = Atomics.load(memory, FIFO_FD_OFFSET + slot)
    const count = readSync(fd, bytes, 0, Math.min(owed, READ_BYTES_MAX), null)
    owed = Atomics.sub(memory, TOKENS_OWED_OFFSET + slot, count) - count
    parentPort?.postMessage({ slot, count }, [])
  }
  Atomics.store(memory, STOP_READING_OFFSET + slot, 0)
  Atomics.store(memory, READER_THREAD_OFFSET + slot, NO_READER_THREAD)
}

/**
 * Raises this thread's priority, if permitted. ninja retakes a token within microseconds, so on a busy machine only a
 * thread that wakes immediately can get it first.
 */
function hurry(): void {
  try {
    setPriority(PRIORITY)
  } catch (error) {
    if (!hasCode(error, 'ERR_SYSTEM_ERROR')) throw error
  }
}

/** Claims the next FIFO that has job tokens to reclaim and no reader thread, and returns its index. */
function claimAfter(last: number): number | undefined {
  for (let step = 1; step <= RECLAIM_FIFOS_MAX; step++) {
    const slot = (last + step) % RECLAIM_FIFOS_MAX
    if (Atomics.load(memory, TOKENS_OWED_OFFSET + slot) <= 0) continue
    if (
      Atomics.compareExchange(memory, READER_THREAD_OFFSET + slot, NO_READER_THREAD, thread) ===
      NO_READER_THREAD
    )
      return slot
  }
  return undefined
}
