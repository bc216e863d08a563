/** Sends the early output of a running build (wire/jobs/compile-action.ts) as soon as the file appears. */
import { constants, watch } from 'node:fs'
import { open } from 'node:fs/promises'
import { basename, join } from 'node:path'
import type { Logger } from 'pino'
import {
  EARLY_OUTPUT_BYTES_MAX,
  EARLY_OUTPUT_FILE,
  type EarlyOutputSink,
} from '../../wire/jobs/compile-action.ts'
import { buildUserIds } from '../sandbox/sandbox-layout.ts'
import { makeWritableDirectory } from './attempt-directory.ts'
import type { Attempt } from './attempt.ts'

const NAME = basename(EARLY_OUTPUT_FILE)
/** The responses of other jobs on the same stream wait for at most one piece of each early output. */
const PIECE_BYTES = 256 * 1024
/** Bounds the work that a build can cause by writing to its output directory. */
const EVENTS_MAX = 65_536

/** Watches until the result is disposed, if the job's client asked for that. Call before the build starts. Never throws. */
export function watchEarlyOutput(
  { directory, lease, onEarly }: Attempt,
  log: Logger,
): Disposable | undefined {
  if (onEarly === undefined) return undefined
  const note = (err: unknown): void =>
    log.debug({ err, job: lease.job }, 'early output was not sent')
  const out = join(directory, 'out')
  const ended = new AbortController()
  const { signal } = ended
  let eventCount = 0
  try {
    makeWritableDirectory(out, lease.isolation === 'host' ? undefined : buildUserIds())
    const watcher = watch(out, { persistent: false, signal }, (_event, name) => {
      if (name === NAME || ++eventCount > EVENTS_MAX) watcher.close()
      if (name === NAME) sendFile(join(out, NAME), onEarly, signal).catch(note)
    }).on('error', note)
  } catch (error) {
    note(error)
  }
  return { [Symbol.dispose]: () => ended.abort() }
}

/** The build controls the last component of `path`. The directory is a mount point, which the build cannot replace. */
async function sendFile(path: string, sink: EarlyOutputSink, signal: AbortSignal): Promise<void> {
  await using file = await open(
    path,
    constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK,
  )
  const stat = await file.stat()
  if (!stat.isFile() || stat.size > EARLY_OUTPUT_BYTES_MAX)
    throw new Error(`${path} is not a regular file of at most ${EARLY_OUTPUT_BYTES_MAX} bytes`)
  for (let at = 0; at < stat.size; at += PIECE_BYTES) {
    const bytes = new Uint8Array(Math.min(PIECE_BYTES, stat.size - at))
    const { bytesRead } = await file.read(bytes, 0, bytes.byteLength, at)
    if (signal.aborted || bytesRead < bytes.byteLength) return
    await sink({ bytes, isLast: at + bytesRead === stat.size })
  }
}
