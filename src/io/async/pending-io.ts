/** Lets a process finish the I/O that is ready before it starts a long computation. */
import { setImmediate as nextTurn } from 'node:timers/promises'

/** A turn of the event loop accepts one connection, or sends one frame of a message. An empty one takes microseconds. */
const TURNS = 32

let pending: Promise<void> | undefined

async function turn(): Promise<void> {
  for (let count = 0; count < TURNS; count += 1) await nextTurn()
  pending = undefined
}

/** Resolves after some turns of the event loop. Concurrent callers continue together. */
export const afterPendingIo = (): Promise<void> => (pending ??= turn())
