/** The schema of `needs.image`: one layer, or a list of layers with the topmost first. */
import * as z from 'zod'
import { LAYERS_MAX } from '../../wire/jobs/derivation.ts'
import { parseCid } from '../../wire/core/digest.ts'
import { ImageReference } from '../../wire/images/image-reference.ts'
import { text } from '../../wire/core/names.ts'

/** The minimum isolation level. */
export const IsolationRequirement = z.enum(['host', 'namespace', 'image', 'vm'])
export type IsolationRequirement = z.infer<typeof IsolationRequirement>

const EXPECTED =
  'expected the name of an image, {path = "./rootfs"}, {cid = "bafyrei…"}, {output = "rootfs"}, or a list of those'

/** A layer given as a local path, a CID, or another derivation's output. */
const LayerObject = z.union([
  z.strictObject({ path: text(4096).min(1) }),
  z.strictObject({
    cid: z
      .string()
      .refine((value) => parseCid(value)?.kind === 'object', 'expected a CID of a directory'),
  }),
  z.strictObject({ output: text(256).min(1) }),
])
type LayerObject = z.infer<typeof LayerObject>
export const Layer = z.union([ImageReference, LayerObject], { error: EXPECTED })
export type Layer = z.infer<typeof Layer>

export const ImageRequirement = z.union([Layer, z.array(Layer).max(LAYERS_MAX)], {
  error: EXPECTED,
})
export type ImageRequirement = z.infer<typeof ImageRequirement>
