/** The reports by which a client holds the outputs of a request until it has downloaded them. */
import * as z from 'zod'
import { DigestHex } from '../core/digest.ts'
import { text } from '../core/names.ts'

export const WRITTEN_PER_REPORT_MAX = 1_000
export const DOWNLOAD_REPORT_MS = 15_000
/** A client that has not reported for this long is gone. */
export const DOWNLOAD_SILENCE_MS_MAX = 60_000

/** The body of `POST /api/requests/ID/download`. The first report should come before the request ends. */
export const DownloadReport = z.object({
  /** Tells several clients of one request apart. */
  client: text(64),
  /** Outputs that the client has written. Those of earlier reports need not be repeated. */
  written: z.array(DigestHex).max(WRITTEN_PER_REPORT_MAX).optional(),
  /** The client needs no more outputs. */
  isLast: z.boolean().optional(),
})
export type DownloadReport = z.infer<typeof DownloadReport>

export const DownloadReportResponse = z.object({
  /** Whether other clients hold outputs, so that a full store may get room soon. */
  othersHold: z.boolean(),
})
