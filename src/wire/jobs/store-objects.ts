/** Where objects of Nix and Guix stores are, as nodes ask their owner. */
import * as z from 'zod'
import { BlobRefJson, BlobRefWire } from '../core/digest.ts'
import { PeerId, text } from '../core/names.ts'

/** Hashes of one question. */
export const OBJECTS_ASKED_MAX = 1_000

/** By the hashes in the names of the objects. */
export const ObjectsQuery = z.object({
  hashes: z.array(z.string().regex(/^[0-9a-z]{32}$/)).max(OBJECTS_ASKED_MAX),
})
export type ObjectsQuery = z.infer<typeof ObjectsQuery>

/** The same question to a node by its users. */
export const PathsQuery = z.object({ paths: z.array(text(512)).max(OBJECTS_ASKED_MAX) })
export type PathsQuery = z.infer<typeof PathsQuery>

export const UPLOAD_SIGNATURES_MAX = 16

/** The fields of an uploaded narinfo that do not follow from the object's contents. */
export const UploadInfo = z.object({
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
export type UploadInfo = z.infer<typeof UploadInfo>

/** The value of an entry in the built-in cache of store paths. */
export const IndexedPath = z.object({
  path: z.string(),
  closure: BlobRefWire,
  upload: UploadInfo.optional(),
  holders: z.array(z.string().nullable()).readonly().optional(),
  users: z.array(z.string()).readonly().optional(),
})

export const ObjectPlaces = z.object({
  objects: z
    .array(
      z.object({
        path: text(512),
        /** The listing of a closure that has it. */
        closure: BlobRefJson,
        upload: UploadInfo.optional(),
      }),
    )
    .max(OBJECTS_ASKED_MAX),
  /** Derivations whose logs are known, and belong to other users. */
  withheld: z.array(text(512)).max(OBJECTS_ASKED_MAX).optional(),
})
export type ObjectPlaces = z.infer<typeof ObjectPlaces>

/** What a client has put into the store of a node. */
export const NewObjects = ObjectPlaces.pick({ objects: true }).extend({
  node: PeerId,
  /** Uploaded `.drv` files. Among `objects`, an older coordinator would take them for build logs. */
  derivations: ObjectPlaces.shape.objects.optional(),
  /** Uploads that the node has discarded, because the mesh has other contents for these paths. */
  discarded: PathsQuery.shape.paths.optional(),
})
export type NewObjects = z.infer<typeof NewObjects>
export type UploadReport = Omit<NewObjects, 'node'>

/** The paths for which the mesh keeps the object that it had. An older coordinator names none. */
export const ObjectsTaken = z.object({ discarded: PathsQuery.shape.paths.default([]) })
export type ObjectsTaken = z.infer<typeof ObjectsTaken>

/** What a node tells its users: where in the mesh an object is, or what a binary cache says of it. */
export const FoundObjects = z.object({
  objects: z
    .array(
      z.union([
        z.object({
          path: text(512),
          closure: BlobRefJson,
          /** What it refers to that the closure lacks. */
          needs: z.array(text(512)).max(100_000),
        }),
        /** As in a file `.narinfo`, but with an absolute address. */
        z.object({ path: text(512), info: text(1024 * 1024) }),
      ]),
    )
    .max(OBJECTS_ASKED_MAX),
})
export type FoundObjects = z.infer<typeof FoundObjects>
