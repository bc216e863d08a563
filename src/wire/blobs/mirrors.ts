/** Bodies of `/api/mirrors`: statistics of a node's HTTP mirrors, and the results of testing them. */
import * as z from 'zod'
import { DigestHex, Size } from '../core/digest.ts'

const count = z.int().min(0)

/** An item of `GET /api/mirrors`, which lists the node's mirrors in the order they are tried. */
export const MirrorView = z.object({
  url: z.string(),
  /** A `suspended` mirror is tried last until the time in `until`. */
  state: z.enum(['ok', 'suspended', 'untried']),
  /** The error of the last request, if it failed. */
  reason: z.string().nullable(),
  until: z.string().nullable(),
  latencyMs: count.nullable(),
  bytesPerS: count.nullable(),
  /** Number of blob requests. */
  asks: count,
  /** Number of blobs delivered intact. */
  hits: count,
  /** Number of responses with invalid data. */
  wrong: count.default(0),
  /** Number of failed or truncated transfers. */
  broken: count.default(0),
  bytes: count,
})
export type MirrorView = z.infer<typeof MirrorView>

/** `POST /api/mirrors/test`: the mirror and blob to test; by default all mirrors, with blobs that the node has. */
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
  /** Whether no problem was found. If `layout` is null, no blob was found to test. */
  ok: z.boolean(),
  /** The mirror's URL layout: `/cas/sha256/ab/…` or `/cas/…`; null if no blob was found. */
  layout: z.enum(['sharded', 'flat']).nullable(),
  /** Whether the mirror supports range requests; null if untested. */
  range: z.boolean().nullable(),
  latencyMs: count.nullable(),
  bytesPerS: count.nullable(),
  /** The blob that was fetched and compared. */
  blob: z.object({ digest: DigestHex, size: Size }).nullable(),
  wrongBytes: z.boolean(),
  problems: z.array(z.string()),
  /** Skipped checks and the reasons. */
  notes: z.array(z.string()).default([]),
})
export type MirrorTest = z.infer<typeof MirrorTest>
