/**
 * A thread that blocks on a build's FIFO to reclaim owed tokens; polling would lose every race against the build's
 * jobs, which block on the same byte. It stays until nothing is owed, or until another build needs it.
 */
import { readSync } from 'node:fs'
import { setPriority } from 'node:os'
import { parentPort, workerData } from 'node:worker_threads'
import { hasCode } from '../base/errors.ts'
import {
  SHOULD_LEAVE,
  DEBT,
  FD,
  NO_OWNER,
  OWNER,
  SLOTS_MAX,
  WAKE,
  type TakerData,
} from './taker-memory.ts'

const READ_BYTES_MAX = 256
/** Nice value of the thread. A high priority is harmless, since it runs for microseconds at a time. */
const PRIORITY = -19

const { shared, thread }: TakerData = workerData
const memory = new Int32Array(shared)
const bytes = Buffer.alloc(READ_BYTES_MAX)
hurry()

for (let slot = 0; ;) {
  const seen = Atomics.load(memory, WAKE)
  const next = claimAfter(slot)
  if (next === undefined) {
    Atomics.wait(memory, WAKE, seen)
    continue
  }
  slot = next
  // Reread the owed token count after claiming the FIFO. If it drops later, the main thread unblocks us.
  let owed = Atomics.load(memory, DEBT + slot)
  while (owed > 0 && Atomics.load(memory, SHOULD_LEAVE + slot) === 0) {
    const fd = Atomics.load(memory, FD + slot)
    const count = readSync(fd, bytes, 0, Math.min(owed, READ_BYTES_MAX), null)
    owed = Atomics.sub(memory, DEBT + slot, count) - count
    parentPort?.postMessage({ slot, count }, [])
  }
  Atomics.store(memory, SHOULD_LEAVE + slot, 0)
  Atomics.store(memory, OWNER + slot, NO_OWNER)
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

/** Claims the next unowned slot that owes tokens. */
function claimAfter(last: number): number | undefined {
  for (let step = 1; step <= SLOTS_MAX; step++) {
    const slot = (last + step) % SLOTS_MAX
    if (Atomics.load(memory, DEBT + slot) <= 0) continue
    if (Atomics.compareExchange(memory, OWNER + slot, NO_OWNER, thread) === NO_OWNER) return slot
  }
  return undefined
}
