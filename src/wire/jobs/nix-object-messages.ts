/** Messages for locating and registering Nix and Guix store objects at the coordinator. */
import * as z from 'zod'
import { BlobRefJson, DigestHex } from '../core/digest.ts'
import { PeerId, text } from '../core/names.ts'
import { PathDecision } from './path-decisions.ts'

export const OBJECTS_PER_QUERY_MAX = 1_000
/** How long a node uses the root's answer about a store path without asking again. */
export const DECISION_CACHE_MS = 2_000

/** Looks up objects by the hash part of their store paths. */
export const NixHashQuery = z.object({
  hashes: z.array(z.string().regex(/^[0-9a-z]{32}$/)).max(OBJECTS_PER_QUERY_MAX),
})
export type NixHashQuery = z.infer<typeof NixHashQuery>

/** A client's lookup of objects by full store path. */
export const NixPathQuery = z.object({
  paths: z.array(text(512)).max(OBJECTS_PER_QUERY_MAX),
  /** Whether an upstream cache that fails counts as a miss, instead of failing the lookup. Default: as the node is set. */
  fallback: z.boolean().optional(),
})
export type NixPathQuery = z.infer<typeof NixPathQuery>

export const UPLOAD_SIGNATURES_MAX = 16

/** The fields of an uploaded narinfo that do not follow from the object's contents. */
export const UploadedNarinfoFields = z.object({
  signatures: z
    .array(z.string().regex(/^[!-9;-~]{1,128}:[A-Za-z0-9+/]{86}==$/))
    .max(UPLOAD_SIGNATURES_MAX),
  deriver: z
    .string()
    .regex(/^[0-9a-df-np-sv-z]{32}-[\w+.?=-]{1,207}\.drv$/)
    .optional(),
  contentAddress: z
    .string()
    .regex(/^(?:text|fixed):[\w:+/=-]{1,160}$/)
    .optional(),
})
export type UploadedNarinfoFields = z.infer<typeof UploadedNarinfoFields>

/** The value of an entry in the built-in cache of store paths. Only a decision has a `content`. */
export const NixPathIndexEntry = PathDecision.partial({ content: true }).extend({
  path: z.string(),
  upload: UploadedNarinfoFields.optional(),
  holders: z.array(z.string().nullable()).readonly().optional(),
  users: z.array(z.string()).readonly().optional(),
})

/** Absent if the answer may lead to the wrong outputs of 0.5 or earlier, whose roots decide on no contents. */
const IsDecided = z.literal(true).optional()

export const ObjectLocations = z.object({
  isDecided: IsDecided,
  objects: z
    .array(
      z.object({
        path: text(512),
        /** The listing of a closure that contains the object. */
        closure: BlobRefJson,
        upload: UploadedNarinfoFields.optional(),
        /** Identifies the content that the root has chosen for the path. */
        content: DigestHex.optional(),
        /** Set if an operator has dropped that content. `closure` is then an empty directory. */
        isDropped: z.literal(true).optional(),
      }),
    )
    .max(OBJECTS_PER_QUERY_MAX),
  /** Derivations whose logs exist but belong to other users. */
  withheld: z.array(text(512)).max(OBJECTS_PER_QUERY_MAX).optional(),
})
export type ObjectLocations = z.infer<typeof ObjectLocations>

/** Reports the objects that a client has uploaded to a node. */
export const RegisterNixObjectsRequest = ObjectLocations.pick({ objects: true }).extend({
  node: PeerId,
  /** Uploaded `.drv` files; separate from `objects`, where an older coordinator would mistake them for build logs. */
  derivations: ObjectLocations.shape.objects.optional(),
  /** Uploads that the node has discarded, because the mesh has other contents for these paths. */
  discarded: NixPathQuery.shape.paths.optional(),
})
export type RegisterNixObjectsRequest = z.infer<typeof RegisterNixObjectsRequest>
export type UploadReport = Omit<RegisterNixObjectsRequest, 'node'>

/** Lists the uploads that were discarded in favour of existing objects. Older coordinators list none. */
export const RegisterNixObjectsResponse = z.object({
  discarded: NixPathQuery.shape.paths.default([]),
})
export type RegisterNixObjectsResponse = z.infer<typeof RegisterNixObjectsResponse>

/** Response to `NixPathQuery`: each object's closure in the mesh, or its narinfo from a binary cache. */
export const NixPathQueryResponse = z.object({
  isDecided: IsDecided,
  objects: z
    .array(
      z.union([
        z.object({
          path: text(512),
          closure: BlobRefJson,
          /** References of the object that are not in the closure. */
          needs: z.array(text(512)).max(100_000),
        }),
        /** `info` is the `.narinfo` text, with an absolute URL. */
        z.object({ path: text(512), info: text(1024 * 1024) }),
      ]),
    )
    .max(OBJECTS_PER_QUERY_MAX),
})
export type NixPathQueryResponse = z.infer<typeof NixPathQueryResponse>

export const DropPathsRequest = z.object({
  paths: z.array(text(512)).min(1).max(OBJECTS_PER_QUERY_MAX),
})

export const DroppedPaths = z.object({
  /** The named paths, and the other outputs of their builds. */
  dropped: z.array(text(512)),
})
export type DroppedPaths = z.infer<typeof DroppedPaths>
