/** The reports by which a client holds the outputs of a request until it has downloaded them. */
import * as z from 'zod'
import { DigestHex } from '../core/digest.ts'
import { text } from '../core/names.ts'

export const DOWNLOAD_REPORT_MS = 15_000
/** A client that has not reported for this long is gone. */
export const DOWNLOAD_SILENCE_MS_MAX = 60_000

/** The body of `POST /api/requests/ID/download`. The first report should come before the request ends. */
export const DownloadReport = z.object({
  /** Tells several clients of one request apart. */
  client: text(64),
  /** Outputs that the client has written since its last report. */
  written: z.array(DigestHex).max(1_000).optional(),
  /** The client needs no more outputs. */
  isLast: z.boolean().optional(),
})
export type DownloadReport = z.infer<typeof DownloadReport>
