/**
 * HTTP mirrors in the API of a node: what it knows of those it uses, and the outcome of trying one.
 *
 * | method and path | body → answer |
 * |---|---|
 * | GET /api/mirrors | → MirrorView[], in the order in which they are asked |
 * | POST /api/mirrors/test | MirrorTestQuery → MirrorTest[] |
 */
import * as z from 'zod'
import { DigestHex, Size } from '../core/digest.ts'

const count = z.int().min(0)

/** `GET /api/mirrors`: one of the mirrors of the node that is asked. */
export const MirrorView = z.object({
  url: z.string(),
  /** `suspended`: asked last until then. */
  state: z.enum(['ok', 'suspended', 'untried']),
  /** The error of the last request, if it failed. */
  reason: z.string().nullable(),
  until: z.string().nullable(),
  /** To the first byte of an answer, averaged. */
  latencyMs: count.nullable(),
  bytesPerS: count.nullable(),
  /** How often it was asked for a blob. */
  asks: count,
  /** Blobs that it gave to the end, and whose digest was right. */
  hits: count,
  /** Answers with other bytes than were asked for; older nodes do not count them. */
  wrong: count.default(0),
  /** Blobs that it gave an error for, or did not give to the end; older nodes do not count them. */
  broken: count.default(0),
  bytes: count,
})
export type MirrorView = z.infer<typeof MirrorView>

/** `POST /api/mirrors/test`: which to try, and with what; by default all, with blobs that the node has. */
export const MirrorTestQuery = z.object({
  url: z
    .string()
    .max(2048)
    .refine((text) => URL.canParse(text) && /^https?:$/.test(new URL(text).protocol), {
      error: 'expected an http or https URL',
    })
    .optional(),
  digest: DigestHex.optional(),
})
export type MirrorTestQuery = z.infer<typeof MirrorTestQuery>

export const MirrorTest = z.object({
  url: z.string(),
  /** Nothing was found wrong; without a `layout` no blob was found either. */
  ok: z.boolean(),
  /** Where its blobs are: `/cas/sha256/ab/…` or `/cas/…`; null where none was found. */
  layout: z.enum(['sharded', 'flat']).nullable(),
  /** Whether it gives parts; null where that could not be tried. */
  range: z.boolean().nullable(),
  latencyMs: count.nullable(),
  bytesPerS: count.nullable(),
  /** The blob that was fetched and compared. */
  blob: z.object({ digest: DigestHex, size: Size }).nullable(),
  wrongBytes: z.boolean(),
  problems: z.array(z.string()),
  /** What could not be tried, and why; older nodes do not say it. */
  notes: z.array(z.string()).default([]),
})
export type MirrorTest = z.infer<typeof MirrorTest>
