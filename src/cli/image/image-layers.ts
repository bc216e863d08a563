/** Adds image layers to the derivation of `mesh run`. */
import { MeshError } from '../../base/errors.ts'
import type { Derivation } from '../../wire/jobs/derivation.ts'
import type { ImageView } from '../../wire/images/images.ts'
import { envOfLayers, withImageEnv } from './image-env.ts'

/** Adds image layers to a derivation, and with `takesSystem` their system. Throws MESH0002 if systems conflict. */
export function withImageLayers(
  derivation: Derivation,
  images: readonly ImageView[],
  takesSystem: boolean,
): Derivation {
  const [first] = images.filter(({ system }) => system !== 'any')
  if (images.length === 0) return derivation
  if (!derivation.sealed)
    throw new MeshError(
      'MESH0002',
      'a command in an image is always hermetic: leave out --unsealed',
    )
  const system = takesSystem ? (first?.system ?? derivation.system) : derivation.system
  const other = images.find((image) => image.system !== 'any' && image.system !== system)
  if (other !== undefined)
    throw new MeshError(
      'MESH0002',
      `the image ${other.name} is for ${other.system}, and the command is for ${system}`,
    )
  const image = images.map(({ digest, size }) => ({
    kind: 'entry' as const,
    entry: { kind: 'dir' as const, digest, size },
  }))
  return withImageEnv({ ...derivation, system, image }, { env: envOfLayers(images) })
}
