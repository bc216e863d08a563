/**
 * Applies the environment variables of images (`Env` in a container image).
 *
 * The client writes them into the derivation, so they are part of its key and work on workers of any version.
 */
import { MeshError } from '../../base/errors.ts'
import { hostSystemsOf, type Derivation } from '../../wire/jobs/derivation.ts'
import type { ImageView } from '../../wire/images/images.ts'

type Env = Derivation['env']

/** Merges the variables of layers, given topmost first. Upper layers override lower layers. */
export function envOfLayers(layers: readonly Pick<ImageView, 'env'>[]): Env {
  const env: Env = Object.fromEntries(
    layers.toReversed().flatMap((layer) => Object.entries(layer.env ?? {})),
  )
  // Builds default to LC_ALL=C, which would override the image's locale. An empty LC_ALL counts as unset.
  const hasLocale = Object.keys(env).some((name) => name === 'LANG' || name.startsWith('LC_'))
  return hasLocale ? { LC_ALL: '', ...env } : env
}

/**
 * Adds image variables to a derivation; its own variables, inputs and outputs take precedence. `variants` has the
 * variables of each variant's own image, and `system` is the main image's system. Throws MESH0203.
 */
export function withImageEnv(
  derivation: Derivation,
  images: {
    readonly env: Env
    readonly system?: string | undefined
    readonly variants?: readonly (Env | undefined)[]
  },
): Derivation {
  const below = (env: Env, inputs: Derivation['inputs'] = {}): Env => {
    const isOwn = (name: string): boolean =>
      derivation.outputs.includes(name) ||
      [derivation.env, derivation.inputs, inputs].some((own) => Object.hasOwn(own, name))
    return Object.fromEntries(Object.entries(env).filter(([name]) => !isOwn(name)))
  }
  if (derivation.variants.length === 0)
    return { ...derivation, env: { ...below(images.env), ...derivation.env } }
  // A variant cannot unset the derivation's variables, so image variables go on variants, and each host gets a variant.
  const variants = derivation.variants.map((variant, at) => ({
    ...variant,
    env: { ...below(images.variants?.[at] ?? images.env, variant.inputs), ...variant.env },
  }))
  const env = below(images.env)
  for (const named of Object.keys(env).length === 0 ? [] : hostSystemsOf(derivation)) {
    const host = named === 'any' ? images.system : named
    if (host === undefined)
      throw new MeshError(
        'MESH0203',
        `${derivation.name} has "when" and an image with variables, and neither says which system it is built on`,
        { hints: ['list the systems: needs.host = ["x86_64-linux"]'] },
      )
    if (!variants.some((variant) => variant.host === host && variant.machine === undefined))
      variants.push({ host, args: [], env, inputs: {} })
  }
  return { ...derivation, variants }
}
