/** Messages for locating and registering Nix and Guix store objects at the coordinator. */
import * as z from 'zod'
import { BlobRefJson, DigestHex } from '../core/digest.ts'
import { PeerId, text } from '../core/names.ts'
import { Deriver, PathDecision, PathOrigin } from './path-decisions.ts'

export const OBJECTS_PER_QUERY_MAX = 1_000
/** How long a node uses the root's answer about a store path without asking again. */
export const DECISION_CACHE_MS = 2_000

/** Looks up objects by the hash part of their store paths. */
export const NixHashQuery = z.object({
  hashes: z.array(z.string().regex(/^[0-9a-z]{32}$/)).max(OBJECTS_PER_QUERY_MAX),
  /** The caller could not fetch the closures of these paths, so the root is to search for their files. */
  areLost: z.boolean().optional(),
  /** Look only among the caller's private paths. */
  arePrivate: z.boolean().optional(),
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
  deriver: Deriver.optional(),
  contentAddress: z
    .string()
    .regex(/^(?:text|fixed):[\w:+/=-]{1,160}$/)
    .optional(),
  /** The hash of the uploaded file, whose URL the uploader remembers. */
  archive: DigestHex.optional(),
})
export type UploadedNarinfoFields = z.infer<typeof UploadedNarinfoFields>

/** The value of an entry in the built-in cache of store paths. Only a decision has a `content`. */
export const NixPathIndexEntry = PathDecision.partial({ content: true }).extend({
  path: z.string(),
  upload: UploadedNarinfoFields.optional(),
  holders: z.array(z.string().nullable()).readonly().optional(),
  users: z.array(z.string()).readonly().optional(),
})

export const ObjectLocations = z.object({
  objects: z
    .array(
      z.object({
        path: text(512),
        /** The listing of a closure that contains the object. */
        closure: BlobRefJson,
        upload: UploadedNarinfoFields.optional(),
        /** Identifies the content that the root has chosen for the path. */
        content: DigestHex.optional(),
        /** The derivation from which the mesh has built that content. */
        deriver: Deriver.optional(),
        /** Set if an operator has dropped that content. `closure` is then an empty directory. */
        isDropped: z.literal(true).optional(),
      }),
    )
    .max(OBJECTS_PER_QUERY_MAX),
  /** Derivations whose logs exist but belong to other users. */
  withheld: z.array(text(512)).max(OBJECTS_PER_QUERY_MAX).optional(),
  /** With `areLost`: the hashes of the paths that the root has restored. */
  restored: NixHashQuery.shape.hashes.optional(),
})
export type ObjectLocations = z.infer<typeof ObjectLocations>

/** Reports the objects that a client has uploaded to a node. */
export const RegisterNixObjectsRequest = ObjectLocations.pick({ objects: true }).extend({
  node: PeerId,
  /** Uploaded `.drv` files. In `objects`, the path of a `.drv` file stands for its build log. */
  derivations: ObjectLocations.shape.objects.optional(),
  /** Uploads that the node has discarded, because the mesh has other contents for these paths. */
  discarded: NixPathQuery.shape.paths.optional(),
  /** The uploads are inputs of the caller's builds, so an unproven one becomes private instead of being refused. */
  mayBePrivate: z.boolean().optional(),
})
export type RegisterNixObjectsRequest = z.infer<typeof RegisterNixObjectsRequest>
export type UploadReport = Omit<RegisterNixObjectsRequest, 'node'>

/** MESH0214 is for a false claim, MESH0603 for a missing right, and MESH0501 for files that cannot be checked. */
export const PathRefusal = z.object({
  path: text(512),
  code: z.enum(['MESH0214', 'MESH0501', 'MESH0603']),
  message: text(4096),
})
export type PathRefusal = z.infer<typeof PathRefusal>

/** Lists the uploads that were discarded in favour of existing objects. */
export const RegisterNixObjectsResponse = z.object({
  discarded: NixPathQuery.shape.paths.default([]),
  /** Those of them that are false, or that the user may not supply. */
  refusals: z.array(PathRefusal).optional(),
  /** The uploads that only their user has. */
  privatePaths: NixPathQuery.shape.paths.optional(),
})
export type RegisterNixObjectsResponse = z.infer<typeof RegisterNixObjectsResponse>

/** Response to `NixPathQuery`: each object's closure in the mesh, or its narinfo from a binary cache. */
export const NixPathQueryResponse = z.object({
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

export const PathRights = z.object({
  /** Whether the mesh takes the caller's word for the content of a path. */
  maySupply: z.boolean(),
  /** The public keys of the upstream caches that the root trusts. */
  keys: z.array(z.string()).readonly(),
  /** Set if a node answers whose requests wait for the root. It takes no proofs, and `keys` are its own. */
  isRootAway: z.literal(true).optional(),
  /** How the caller can get the right to supply. */
  advice: text(1024).optional(),
})
export type PathRights = z.infer<typeof PathRights>

export const DERIVATIONS_PER_CALL_MAX = 10_000
const DerivationPaths = z.array(text(512)).max(DERIVATIONS_PER_CALL_MAX)

/** Shows the root the `.drv` files from which it derives the output paths of later jobs. */
export const ProveDerivationsRequest = z.object({
  /** Each file comes after its inputs, unless the root knows them. `text` has one character for each byte. */
  files: z
    .array(z.object({ path: text(512), text: z.string().regex(/^[^\u0100-\uffff]*$/) }))
    .max(DERIVATIONS_PER_CALL_MAX)
    .default([]),
  asked: DerivationPaths.default([]),
})
export type ProveDerivationsRequest = z.infer<typeof ProveDerivationsRequest>

export const ProveDerivationsResponse = z.object({
  /** Those of `asked` that the root does not know. */
  unknown: DerivationPaths,
})

/** Maximum number of paths in each list of a response. */
export const LISTED_PATHS_MAX = 10_000
const ListedPaths = z.array(text(512))

export const DropPathsRequest = z
  .object({
    paths: z.array(text(512)).max(OBJECTS_PER_QUERY_MAX),
    /** Also drop all paths of an unknown origin. */
    unknown: z.boolean().optional(),
    /** Also drop the paths that were made from the dropped ones; by itself, from any that is dropped now. */
    dependents: z.boolean().optional(),
  })
  .refine(
    ({ paths, unknown, dependents }) => paths.length > 0 || unknown === true || dependents === true,
    'expected a path',
  )
export type DropPathsRequest = z.infer<typeof DropPathsRequest>

export const DroppedPaths = z.object({
  /** The named paths, the other outputs of their builds, and their dependents if that was asked for. */
  dropped: ListedPaths,
  /** The paths that were made from those, and are still served. */
  dependents: ListedPaths.optional(),
  droppedCount: z.int().optional(),
  dependentCount: z.int().optional(),
  /** Served paths that may have been made from the dropped ones: the root does not know all their inputs. */
  unjudged: ListedPaths.optional(),
  unjudgedCount: z.int().optional(),
})
export type DroppedPaths = z.infer<typeof DroppedPaths>

export const DroppedPrivatePaths = z.object({ droppedCount: z.int() })

export const PathOriginView = z.object({
  path: text(512),
  /** Null for a content that 0.6 or earlier has accepted. */
  origin: PathOrigin.nullable(),
  isDropped: z.boolean(),
  /** Set if only the caller has this content. */
  isPrivate: z.literal(true).optional(),
  /** When the path was last dropped, which may have been an earlier content. */
  droppedAtWall: z.int().nullable(),
})
export type PathOriginView = z.infer<typeof PathOriginView>

export const UnprovenPathsQuery = z.object({
  user: z.string().optional(),
  sinceWallMs: z.coerce.number().min(0).default(0),
  limit: z.coerce.number().int().min(1).max(LISTED_PATHS_MAX).default(100),
  unknown: z.enum(['1']).optional().describe('List the paths of an unknown origin instead.'),
})
export type UnprovenPathsQuery = z.infer<typeof UnprovenPathsQuery>

export const UnprovenPaths = z.object({
  /** The newest first. */
  paths: z.array(PathOriginView),
  count: z.int(),
  /** The number of paths of an unknown origin, whatever was asked for. */
  unknownCount: z.int(),
})
export type UnprovenPaths = z.infer<typeof UnprovenPaths>
