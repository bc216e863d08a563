/** Reads the log of a job as records, and resumes at the same offset after a lost connection. */
import { sleep } from '../../base/clock.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { LOG_RECORD_HEAD_BYTES, LogDecoder, type LogRecord } from '../../wire/logs/log-record.ts'
import { LogResumeTracker } from '../../wire/logs/log-resume-tracker.ts'
import type { LogView } from '../../wire/logs/log-view.ts'
import type { Client } from './client.ts'
import type { Context } from '../invocation/context.ts'
import { pathOf } from '../../wire/routes/route-path.ts'

const RETRY_MS = 250
/** Maximum number of consecutive reconnects without receiving data. A root recovers within seconds. */
const RETRIES_MAX = 40
/** Error codes for a lost connection, either to the daemon or from the daemon to the root. */
const LOST = ['ECONNRESET', 'EPIPE', 'MESH0505']

export interface LogReadOptions {
  readonly job: string
  /** Attempt number or id. Defaults to the latest attempt. */
  readonly attempt?: number | string
  readonly offsetBytes?: number
  /** Filter for the records. Defaults to the whole log. */
  readonly view?: LogView
  readonly follow: boolean
  readonly signal: AbortSignal
}

export interface LogRecordWithOffset extends LogRecord {
  /** Log offset just after this record; null if the log is filtered. */
  readonly endBytes: number | null
}

export async function* readLog(
  client: Pick<Client, 'stream'>,
  context: Pick<Context, 'clock'>,
  { job, attempt, offsetBytes = 0, view, follow, signal }: LogReadOptions,
): AsyncIterable<LogRecordWithOffset> {
  const progress = new LogResumeTracker({ offsetBytes, view: view ?? {} })
  const decoder = new LogDecoder()
  let endBytes = offsetBytes
  let lost: unknown
  for (let failures = 0; ;) {
    const path = logPath(job, { attempt, follow, ...progress.next() })
    try {
      for await (const piece of client.stream(path, signal)) {
        failures = 0
        lost = undefined
        for (const record of decoder.push(progress.take(piece) ?? new Uint8Array())) {
          endBytes += LOG_RECORD_HEAD_BYTES + record.bytes.byteLength
          yield { ...record, endBytes: view === undefined ? endBytes : null }
        }
      }
      if (!progress.isWithinRecord) return
    } catch (error) {
      if (signal.aborted) return
      // Fail immediately if the root was unreachable from the start.
      if (!hasCode(error, ...LOST) && !(lost !== undefined && hasCode(error, 'MESH0120')))
        throw error
      lost = error
    }
    if (++failures > RETRIES_MAX)
      throw lost instanceof MeshError
        ? lost
        : new MeshError('MESH0501', `the log of ${job} breaks off at byte ${progress.offsetBytes}`)
    await sleep(context.clock, RETRY_MS, signal)
  }
}

function logPath(
  job: string,
  {
    attempt,
    offsetBytes,
    view,
    follow,
  }: {
    readonly attempt: number | string | undefined
    readonly offsetBytes: number
    readonly view: LogView
    readonly follow: boolean
  },
): string {
  const { streams, sinceMs, grep, ignoreCase, tail } = view
  return pathOf('GET /api/jobs/{id}/log', {
    id: job,
    query: {
      offset: offsetBytes,
      follow: follow ? '1' : undefined,
      attempt,
      stream: streams?.join(','),
      since: sinceMs,
      grep,
      ignoreCase: ignoreCase === true ? '1' : undefined,
      tail,
    },
  })
}
