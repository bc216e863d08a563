/** Bodies of `/api/path-pins`: the closures of Nix and Guix that the root keeps on two store nodes. */
import * as z from 'zod'
import { Pin } from '../blobs/storage.ts'
import { BlobRefJson, DigestHex } from '../core/digest.ts'
import { NodeName, text } from '../core/names.ts'
import { PinnedPaths } from '../images/images.ts'

const count = z.int().min(0)
const Paths = PinnedPaths.shape.paths

export const PathPin = Pin.extend({
  paths: Paths,
  /** The number of paths in the closure, and the size of their NARs. */
  pathCount: count,
  narBytes: count,
  by: z.string(),
  /** The store nodes that have pinned all of it. */
  stores: z.array(NodeName),
  /** Why a copy is missing, or why the mesh does not serve a part of it. */
  problem: z.string().optional(),
})
export type PathPin = z.infer<typeof PathPin>

export const PinPathsRequest = z
  .object({
    /** Chosen by the caller, who repeats the call with it until the response has the pin. */
    id: z.string().min(1).max(64),
    /** The pin replaces the one that has this label. */
    label: PinnedPaths.shape.label.default(''),
    paths: Paths.default([]),
    /** The output of a job of Nix or Guix, instead of `paths`. */
    closure: BlobRefJson.optional(),
  })
  .refine(
    ({ paths, closure }) => (closure === undefined) === paths.length > 0,
    'expected either paths or a closure',
  )
  .refine(({ paths, label }) => paths.length <= 1 || label !== '', 'several paths need a label')
export type PinPathsRequest = z.infer<typeof PinPathsRequest>

export const PinProgress = z.object({
  step: z.enum(['reading', 'copying']),
  pathCount: count,
  narBytes: count,
  /** The number of store nodes that have the closure, and that are to have it. */
  copies: count,
  copiesWanted: count,
})
export type PinProgress = z.infer<typeof PinProgress>

export const PinPathsState = z.object({
  progress: PinProgress.optional(),
  pin: PathPin.optional(),
  /** The pin that had the label before. */
  replaced: PathPin.optional(),
})
export type PinPathsState = z.infer<typeof PinPathsState>

export const UnpinPathsRequest = z
  .object({ label: text(200).optional(), path: text(512).optional(), digest: DigestHex.optional() })
  .refine(
    ({ label, path, digest }) => (label ?? path ?? digest) !== undefined,
    'expected a label, a path or a digest',
  )
export type UnpinPathsRequest = z.infer<typeof UnpinPathsRequest>
