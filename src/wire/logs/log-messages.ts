/** What travels about the log of an attempt: the answer of the owner, and the first frame of `/mesh/log/1`. */
import * as z from 'zod'
import { BlobRefJson } from '../core/digest.ts'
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
  /** Absent: the whole log. */
  view: LogView.optional(),
  /** Signed by the owner; the node that has the log checks it. */
  ticket: z.string().max(LOG_TICKET_CHARS_MAX),
})
export type LogRequest = z.infer<typeof LogRequest>

/** Where the owner says that a log is. */
export const LogTarget = z.object({
  attempt: z.string(),
  /** The node that runs or ran the attempt; empty where none is known. */
  peerId: z.string(),
  /** Known once the attempt has ended and its log is a blob. */
  blob: BlobRefJson.optional(),
  isLive: z.boolean(),
  /** For the node `peerId`; empty where that is. */
  ticket: z.string().max(LOG_TICKET_CHARS_MAX),
  /** How the attempt ended, for the message when its log is gone. */
  ended: z.string().optional(),
  /** The last lines of a failed attempt, for when its log is gone. */
  tail: z.string().optional(),
})
export type LogTarget = z.infer<typeof LogTarget>
