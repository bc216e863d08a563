/** Chooses the name by which a set knows each target of Nix or Guix across versions. Pure. */
import { nameOf, nixBaseNameOf } from '../../nix/encoding/store-path.ts'
import type { Derivation } from '../../wire/jobs/derivation.ts'
import {
  packageExtensionOf,
  splitPackageName,
  type PackageIdentity,
} from '../../wire/jobs/package-identity.ts'

export interface Target {
  /** The store path of its derivation. */
  readonly path: string
  readonly system: string
  /** The attribute that `nix-eval-jobs` has listed it under. */
  readonly attribute: string | undefined
}

const NAME_CHARS_MAX = 200

const leading = (version: string | undefined, count: number): string =>
  version === undefined ? '' : `@${version.split('.').slice(0, count).join('.')}`

/** What tells targets of one name apart, from the most lasting to the least. */
const SUFFIXES: readonly ((target: Target & PackageIdentity) => string)[] = [
  ({ system }) => `.${system}`,
  ({ version }) => leading(version, 1),
  ({ version }) => leading(version, 2),
  ({ version }) => leading(version, Infinity),
]

/** Returns the identity of each target, by its path. Targets that nothing tells apart are one package. */
export function packageIdentitiesOf(targets: readonly Target[]): Map<string, PackageIdentity> {
  const all = targets.map((target) => {
    const { name, version } = splitPackageName(
      nameOf(nixBaseNameOf(target.path)).replace(/\.drv$/, ''),
    )
    return { ...target, name: target.attribute || name, version }
  })
  const identities = new Map<string, PackageIdentity>()
  for (const group of Map.groupBy(all, ({ name }) => name).values()) {
    const countBy = (suffixOf: (typeof SUFFIXES)[number]): number =>
      new Set(group.map(suffixOf)).size
    const [ofSystem, ...ofVersion] = SUFFIXES
    const most = Math.max(...ofVersion.map(countBy))
    const telling = [ofSystem, ofVersion.find((one) => countBy(one) === most)].flatMap((one) =>
      one !== undefined && countBy(one) > 1 ? one : [],
    )
    for (const one of group) {
      const name = one.name + telling.map((suffixOf) => suffixOf(one)).join('')
      identities.set(one.path, {
        name: name.slice(0, NAME_CHARS_MAX).toWellFormed(),
        version: one.version,
      })
    }
  }
  return identities
}

/** `jobNames` has the name of each target's job, by its path. */
export function withPackageNames(
  derivations: readonly Derivation[],
  targets: readonly Target[],
  jobNames: ReadonlyMap<string, string>,
): Derivation[] {
  const identities = packageIdentitiesOf(targets)
  const byJob = new Map([...jobNames].map(([path, name]) => [name, identities.get(path)]))
  return derivations.map((job) => {
    const identity = byJob.get(job.name)
    if (identity === undefined) return job
    const optional = { ...job.extensions?.optional, ...packageExtensionOf(identity) }
    return { ...job, extensions: { ...job.extensions, optional } }
  })
}
