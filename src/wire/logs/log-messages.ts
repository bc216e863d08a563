/** Messages for reading an attempt's log: its location from the coordinator, and the first frame of `/mesh/log/1`. */
import * as z from 'zod'
import { BlobRefJson } from '../core/digest.ts'
import { KeptLog, UnsearchedNodes } from './kept-logs.ts'
import { LogView } from './log-view.ts'
import { AttemptId, PeerId } from '../core/names.ts'

const LOG_TICKET_CHARS_MAX = 4096

/** First frame of a channel: names the log, and the part of it to send. */
export const LogRequest = z.object({
  v: z.literal(1),
  attempt: AttemptId,
  peerId: PeerId,
  offsetBytes: z.int().min(0),
  follow: z.boolean(),
  /** Filter to apply; the whole log by default. */
  view: LogView.optional(),
  /** Access ticket signed by the coordinator, and checked by the node that has the log. */
  ticket: z.string().max(LOG_TICKET_CHARS_MAX),
})
export type LogRequest = z.infer<typeof LogRequest>

/** A log's location, as the coordinator reports it. */
export const LogLocation = z.object({
  attempt: z.string(),
  /** The node that runs or ran the attempt; empty where none is known. */
  peerId: z.string(),
  /** The stored log; set once the attempt has ended. */
  blob: BlobRefJson.optional(),
  isLive: z.boolean(),
  /** Access ticket for the node `peerId`; empty if `peerId` is empty. */
  ticket: z.string().max(LOG_TICKET_CHARS_MAX),
  /** How the attempt ended, for the message when its log is gone. */
  ended: z.string().optional(),
  /** The last lines of a failed attempt, for when its log is gone. */
  tail: z.string().optional(),
  /** Set if the root has forgotten the job: what the node that keeps the log knows of it. */
  kept: KeptLog.omit({ log: true, user: true, holder: true })
    .extend({ unsearched: UnsearchedNodes })
    .optional(),
})
export type LogLocation = z.infer<typeof LogLocation>
