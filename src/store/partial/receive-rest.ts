/** Has a thread fetch the end of a file from a server, and tells how far it is. */
import { sleep, type Clock } from '../../base/clock.ts'
import { orAborted } from '../../base/or-aborted.ts'
import type { FileWorkers } from '../../files/threads/file-workers.ts'
import type { HttpPlace } from '../../files/threads/http-get.ts'
import type { Received } from '../../files/threads/receive-job.ts'

/** How often is looked at what came. */
const LOOK_MS = 100

export interface RestOptions {
  readonly place: HttpPlace
  /** Nobody wants the blob any more: ends it, and no chunk is looked at before the blob is wanted again. */
  readonly signal: AbortSignal
  /** Ends it, to go on in another way. */
  readonly leaving: AbortSignal
  /** Called while the thread is at work, with 0 while it hashes what was there before. */
  readonly onBytes: (byteCount: number) => void
}

/** Up to where the file is written, and what came of it. Throws what the disk says, never the reason of a signal. */
export async function receiveRest(
  { workers, clock }: { readonly workers: FileWorkers; readonly clock: Clock },
  file: { readonly path: string; readonly startBytes: number; readonly endBytes: number },
  { place, onBytes, ...signals }: RestOptions,
): Promise<{ readonly atBytes: number; readonly received: Received }> {
  const position = new BigInt64Array(new SharedArrayBuffer(BigInt64Array.BYTES_PER_ELEMENT))
  const job = workers.start('receive-rest', { ...file, place, position })
  const signal = AbortSignal.any([signals.signal, signals.leaving])
  const ending = new AbortController()
  let lookedAt = 0
  const look = (): void => {
    const atBytes = Number(Atomics.load(position, 0))
    if (atBytes === lookedAt) return
    onBytes(Math.max(0, atBytes - Math.max(lookedAt, file.startBytes)))
    lookedAt = atBytes
  }
  const watch = async (): Promise<void> => {
    for (;;) {
      await sleep(clock, LOOK_MS, ending.signal)
      look()
    }
  }
  const watching = watch().catch(() => undefined) // it ends by the abort
  let received: Received = { fault: 'was left' }
  try {
    const step = await orAborted(job.next(), signal)
    if (step.kind === 'result') received = step.result
  } catch (error) {
    if (!signal.aborted) throw error
  } finally {
    await job.stop()
    ending.abort()
    await watching
  }
  look()
  return { atBytes: Math.max(lookedAt, file.startBytes), received }
}
