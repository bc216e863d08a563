/**
 * A derivation of Nix or Guix as one of the mesh.
 *
 * It has its own text without its inputs as one input, and the closures of these as the others: equal work has an equal
 * key, whatever derivation it comes from.
 */
import {
  BUILTIN_STORE,
  DEFAULT_LIMITS,
  DEFAULT_NEEDS,
  RECIPE,
  STORE_FEATURE,
  type Derivation,
  type InputRef,
  type Needs,
  type RunLimits,
} from '../wire/jobs/derivation.ts'
import { refOfBytes } from '../wire/core/digest.ts'
import { systemNamed } from '../wire/core/systems.ts'
import { encodeTree, type Entry } from '../wire/core/tree.ts'
import { Attributes } from './attributes.ts'
import { fixedOutput } from './derivation-hash.ts'
import { printDerivation, type StoreDerivation } from './derivation-text.ts'
import { isBuiltin } from './download.ts'
import { baseOf, hashIn, nameOf } from './store-path.ts'

/** What Hydra gives to builds that ask for nothing else. */
export const STORE_RUN: RunLimits = {
  ...DEFAULT_LIMITS,
  timeoutMs: 10 * 3600_000,
  maxSilentMs: 3600_000,
}
const NAME_CHARS_MAX = 100
/** The most CPUs of one build. */
const CPUS_MAX = 64
/** What Nix asks for that every machine of a mesh has, or that is said by the processors. */
const PLAIN_FEATURES = new Set(['big-parallel', 'benchmark', 'nixos-test', 'uid-range'])

/** Nothing of a machine takes part: as its root a build has an image without files. Its listing has to be stored. */
export const EMPTY_ROOT = encodeTree([])
const ROOT: InputRef = {
  kind: 'entry',
  entry: { kind: 'dir', ...refOfBytes(EMPTY_ROOT) },
}

/** An output is a variable. */
export const variableOf = (output: string): string =>
  output.replaceAll(/[^A-Za-z0-9_]|^(?=\d)/g, '_')

const plainName = (base: string): string =>
  nameOf(base)
    .replaceAll(/[^A-Za-z0-9_.+-]/g, '_')
    .slice(0, NAME_CHARS_MAX)

/** The name that people know. */
export const nameOfDerivation = (path: string): string =>
  plainName(baseOf(path).replace(/\.drv$/, '')).replace(/^[.-]/, '_')

/** An input is a file name with a dot, or it would be a variable of the builder. */
export const inputNamed = (path: string): string => `${hashIn(path)}.${plainName(baseOf(path))}`

/** The text that a worker is given. `sources`: the only objects that it sees, if not all of the closures. */
export const recipeOf = (derivation: StoreDerivation, sources: readonly string[] = []): Buffer =>
  Buffer.from(
    printDerivation({ ...derivation, inputDerivations: [], inputSources: sources }),
    'latin1',
  )

export function meshDerivation(
  derivation: StoreDerivation,
  given: {
    readonly name: string
    readonly recipe: Entry
    readonly inputs: Readonly<Record<string, InputRef>>
    readonly run: RunLimits
    /** Path of the derivation. */
    readonly where: string
  },
): Derivation {
  const { name, recipe, inputs, run, where } = given
  const { system } = derivation
  return {
    ...objectsDerivation(
      name,
      new Map(derivation.outputs.map((output) => [variableOf(output.name), output.path])),
      { ...inputs, [RECIPE]: { kind: 'entry', entry: recipe } },
    ),
    system: system === 'builtin' ? 'any' : (systemNamed(system) ?? system),
    network: fixedOutput(derivation) !== undefined,
    needs: needsOf(derivation),
    run,
    where,
  }
}

/** Makes closures of objects that exist: out of its inputs, or fetched by the worker. `outputs` has their paths. */
export function objectsDerivation(
  name: string,
  outputs: ReadonlyMap<string, string>,
  inputs: Readonly<Record<string, InputRef>>,
): Derivation {
  return {
    name,
    builder: BUILTIN_STORE,
    args: [],
    // Whoever looks for an object finds what made it.
    env: Object.fromEntries(outputs),
    inputs,
    outputs: [...outputs.keys()],
    system: 'any',
    hosts: [],
    image: [ROOT],
    variants: [],
    network: false,
    sealed: true,
    tools: [],
    needs: { ...DEFAULT_NEEDS, features: [STORE_FEATURE] },
    run: STORE_RUN,
  }
}

function needsOf(derivation: StoreDerivation): Needs {
  const attributes = new Attributes(derivation)
  const asked = attributes.wordsOf('requiredSystemFeatures') ?? []
  // A derivation does not show that its builder is parallel: Guix has no attribute for it, and in nixpkgs the hooks of
  // CMake, Meson and Cargo decide at build time. So a build gets the free CPUs unless it is known to be serial.
  const isSerial =
    attributes.wordsOf('enableParallelBuilding')?.join('') === '' && !asked.includes('big-parallel')
  const isParallel = !isSerial && !isBuiltin(derivation)
  return {
    cpus: { min: 1, max: isParallel ? CPUS_MAX : 1 },
    memoryBytes: 0,
    diskBytes: 0,
    features: [STORE_FEATURE, ...asked.filter((feature) => !PLAIN_FEATURES.has(feature))],
  }
}
