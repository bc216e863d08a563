/**
 * Images that have names: root file systems, as trees in the store, that builds ask for.
 *
 * NAME is an `ImageReference`. The names are at the owner of requests, in its journal; the API below is answered by it from any node.
 *
 * | method and path | body → answer |
 * |---|---|
 * | GET /api/images | → ImageView[], by name and without `env` |
 * | GET /api/images/NAME | → ImageView; `?system=SYSTEM` chooses among pulled ones |
 * | POST /api/images/NAME | ImageOrder → ImageView, once the name is durable |
 * | POST /api/images/NAME/remove | → ImageView, the one that was removed |
 */
import * as z from 'zod'
import { DigestBytes, DigestHex, Size, type Digest } from '../core/digest.ts'
import { ImageReference } from './image-reference.ts'
import {
  CredentialName,
  ImageName,
  NodeName,
  PeerId,
  System,
  text,
  VariableName,
} from '../core/names.ts'

/** Names that an owner keeps. */
export const IMAGES_MAX = 1_000
/** Of all files of one image together. */
export const IMAGE_BYTES_MAX = 64 * 1024 ** 3
/** Files, directories and links of one image. */
export const IMAGE_ENTRIES_MAX = 2_000_000

/** Of the names and values of an image's variables together. */
const IMAGE_ENV_BYTES_MAX = 64 * 1024

const count = z.int().min(0)

export const ImageEnv = z
  .record(VariableName, text(IMAGE_ENV_BYTES_MAX))
  .refine(
    (env) => Buffer.byteLength(Object.entries(env).flat().join('=')) <= IMAGE_ENV_BYTES_MAX,
    `expected at most ${IMAGE_ENV_BYTES_MAX} bytes of variables`,
  )

const about = <D extends z.ZodType<Digest>>(digest: D) => ({
  /** Of its tree, which is a directory. */
  digest,
  size: Size,
  /** What its programs run on; `any` for one that has none. */
  system: System,
  /** `debian-12`: for people. */
  label: text(64),
  sizeBytes: count,
  fileCount: count,
  /** The variables that builds in it get; left out where it has none. Older owners and clients drop them. */
  env: ImageEnv.optional(),
  /** The node that was asked to take it in, and so has it. */
  from: z.object({ peerId: PeerId, name: NodeName }),
})

/** Where an image that the root has pulled comes from. */
const Pulled = z.object({
  /** The digest of the index or manifest that its reference meant. */
  digest: text(256),
  /** The digest of its config, which covers its files and variables. */
  config: text(256),
  /** The secret that the root logged in with. The image is only for those who may use that. */
  secret: CredentialName.optional(),
})

/** An image in the journal. */
export const NamedImage = z.object({
  name: ImageName,
  /** What people call it, where the name was made from a reference. */
  reference: ImageReference.optional(),
  ...about(DigestBytes),
  pulled: Pulled.optional(),
  /** Counts the trees that the name has had. */
  version: z.int().min(1),
  by: text(256),
  /** For people. */
  atWall: count,
})
export type NamedImage = z.infer<typeof NamedImage>

export const ImageOrder = z.object({
  ...about(DigestHex),
  /** A name that means another tree stays as it is, which is refused with MESH0604. */
  isNew: z.boolean().optional(),
})
export type ImageOrder = z.infer<typeof ImageOrder>

export const ImageView = z.object({
  name: ImageName,
  reference: ImageReference.optional(),
  ...about(DigestHex),
  pulled: Pulled.optional(),
  cid: z.string(),
  version: z.int().min(1),
  by: z.string(),
  /** ISO time, for display. */
  at: z.string(),
  /** Store nodes that keep it, by name. */
  stores: z.array(NodeName),
  /** Why no store node has it yet, where none has. */
  problem: z.string().optional(),
})
export type ImageView = z.infer<typeof ImageView>
