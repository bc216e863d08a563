/**
 * Converts a Nix or Guix derivation to a mesh derivation.
 *
 * One input is the `.drv` text with its inputs removed; the others are the closures of those inputs. Equal work thus
 * has the same job key, whichever derivation it comes from.
 */
import {
  NIX_STORE_BUILDER,
  BIG_PARALLEL,
  DEFAULT_LIMITS,
  DEFAULT_NEEDS,
  DRV_INPUT_NAME,
  NIX_BUILDS_FEATURE,
  OUTPUTS_MAX,
  WIDE_JOBS_FEATURE,
  type Derivation,
  type InputRef,
  type ResourceNeeds,
  type RunLimits,
} from '../../wire/jobs/derivation.ts'
import { NIX_REVISION_ENV, NIX_REVISION_FEATURE } from '../../wire/jobs/nix-revision.ts'
import { refOfBytes } from '../../wire/core/digest.ts'
import { encodeTree, type Entry } from '../../wire/core/tree.ts'
import { Attributes } from '../derivations/attributes.ts'
import { fixedOutput } from '../derivations/derivation-hash.ts'
import { printDerivation, type NixDerivation } from '../derivations/derivation-text.ts'
import { hasBuiltinBuilder } from '../derivations/download.ts'
import { nixBaseNameOf, hashPartOfPath, nameOf } from '../encoding/store-path.ts'
import { jobSystemOf, outputVariableOf } from '../derivations/job-names.ts'
import { refusalOf } from '../derivations/refusals.ts'

/** Default time limits for store builds; the same as Hydra's. */
export const NIX_BUILD_TIME_LIMITS: RunLimits = {
  ...DEFAULT_LIMITS,
  timeoutMs: 10 * 3600_000,
  maxSilentMs: 3600_000,
}
const NAME_CHARS_MAX = 100
const CPUS_MAX = 64
/** Nix system features that need no node feature: every node has them, or they map to a CPU count. */
const PLAIN_FEATURES = new Set([BIG_PARALLEL, 'benchmark', 'nixos-test'])

/** The empty image that store builds run in, so that they see nothing of the host. This blob must be stored. */
export const EMPTY_IMAGE_TREE = encodeTree([])
const ROOT: InputRef = {
  kind: 'entry',
  entry: { kind: 'dir', ...refOfBytes(EMPTY_IMAGE_TREE) },
}

const plainName = (base: string): string =>
  nameOf(base)
    .replaceAll(/[^A-Za-z0-9_.+-]/g, '_')
    .slice(0, NAME_CHARS_MAX)

/** Returns a display name for a `.drv` path, without the hash and extension. */
export const nameOfDerivation = (path: string): string =>
  plainName(nixBaseNameOf(path).replace(/\.drv$/, '')).replace(/^[.-]|^(?=__proto__$)/, '_')

/** Returns the input name for a store path. The dot keeps it from becoming an environment variable. */
export const inputNameOfPath = (path: string): string =>
  `${hashPartOfPath(path)}.${plainName(nixBaseNameOf(path))}`

/** Returns the `.drv` text to send to a worker. If `sources` is given, the build sees only those objects. */
export const drvTextForWorker = (
  derivation: NixDerivation,
  sources: readonly string[] = [],
): Buffer =>
  Buffer.from(
    printDerivation({ ...derivation, inputDerivations: [], inputSources: sources }),
    'latin1',
  )

export function toMeshDerivation(
  derivation: NixDerivation,
  given: {
    readonly name: string
    readonly recipe: Entry
    readonly inputs: Readonly<Record<string, InputRef>>
    readonly run: RunLimits
    /** Path of the `.drv` file. */
    readonly where: string
  },
): Derivation {
  const { name, recipe, inputs, run, where } = given
  return {
    ...closureFetchDerivation(
      name,
      new Map(derivation.outputs.map((output) => [outputVariableOf(output.name), output.path])),
      { ...inputs, [DRV_INPUT_NAME]: { kind: 'entry', entry: recipe } },
    ),
    system: jobSystemOf(derivation),
    network: fixedOutput(derivation) !== undefined,
    ...needsOf(derivation, where),
    run,
    where,
  }
}

/** Returns a derivation that outputs the closures of existing store paths, taken from inputs or fetched. */
export function closureFetchDerivation(
  name: string,
  outputs: ReadonlyMap<string, string>,
  inputs: Readonly<Record<string, InputRef>>,
): Derivation {
  return {
    name,
    builder: NIX_STORE_BUILDER,
    args: [],
    // Record the output paths, so that the job that produced a store path can be found.
    env: { ...Object.fromEntries(outputs), ...NIX_REVISION_ENV },
    inputs,
    outputs: [...outputs.keys()],
    system: 'any',
    hosts: [],
    image: [ROOT],
    variants: [],
    network: false,
    sealed: true,
    tools: [],
    needs: { ...DEFAULT_NEEDS, features: [NIX_BUILDS_FEATURE, ...wideFeaturesOf(outputs.size)] },
    run: NIX_BUILD_TIME_LIMITS,
  }
}

const wideFeaturesOf = (outputCount: number): string[] =>
  outputCount > OUTPUTS_MAX ? [WIDE_JOBS_FEATURE] : []

/** Throws the error of `refusalOf`. */
function needsOf(
  derivation: NixDerivation,
  where: string,
): Pick<Derivation, 'needs' | 'extensions'> {
  const refusal = refusalOf(derivation, where)
  if (refusal !== undefined) throw refusal
  const attributes = new Attributes(derivation)
  const asked = attributes.wordsOf('requiredSystemFeatures') ?? []
  // A derivation does not show that its builder is parallel: Guix has no attribute for it, and in nixpkgs the hooks of
  // CMake, Meson and Cargo decide at build time. So a build gets the free CPUs unless it is known to be serial.
  const isBig = asked.includes(BIG_PARALLEL)
  const isSerial = attributes.wordsOf('enableParallelBuilding')?.join('') === '' && !isBig
  const isParallel = !isSerial && !hasBuiltinBuilder(derivation)
  const needs: ResourceNeeds = {
    cpus: { min: 1, max: isParallel ? CPUS_MAX : 1 },
    memoryBytes: 0,
    diskBytes: 0,
    features: [
      NIX_REVISION_FEATURE,
      ...wideFeaturesOf(derivation.outputs.length),
      ...new Set(asked.filter((feature) => !PLAIN_FEATURES.has(feature))),
    ],
  }
  return {
    needs,
    ...(isBig && isParallel && { extensions: { optional: { [BIG_PARALLEL]: true } } }),
  }
}
