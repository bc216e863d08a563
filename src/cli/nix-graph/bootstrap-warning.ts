/** Recognizes a plan that starts from a distribution's binary seeds, which is rarely meant and takes many hours. */
import type { PlannedBuilds } from '../../nix/graphs/derivation-graph.ts'
import { nameOfDerivation } from '../../nix/graphs/mesh-derivation.ts'

/** Early compilers of the bootstraps of nixpkgs and Guix. */
const BOOTSTRAP_COMPILER = /^(?:bootstrap-tools|(?:xgcc|gcc-mesboot|gcc-cross-boot0)-[\d.]+)$/

export function bootstrapWarningOf(toBuild: PlannedBuilds): string | undefined {
  const path = toBuild.keys().find((one) => BOOTSTRAP_COMPILER.test(nameOfDerivation(one)))
  if (path === undefined) return undefined
  const cache = path.startsWith('/gnu/')
    ? 'https://bordeaux.guix.gnu.org'
    : 'https://cache.nixos.org'
  return (
    `the compiler will be bootstrapped from source, since no binary cache has ${nameOfDerivation(path)}; ` +
    `if that is not meant, add a substituter, or start mesh-node with --upstream ${cache}`
  )
}
