/**
 * Converts Nix and Guix derivations to a mesh graph. The graph stops at objects that already exist in the mesh, a
 * binary cache or the local store.
 */
import type { NixDerivation } from '../derivations/derivation-text.ts'
import {
  EMPTY_IMAGE_TREE,
  toMeshDerivation,
  nameOfDerivation,
  drvTextForWorker,
  NIX_BUILD_TIME_LIMITS,
} from './mesh-derivation.ts'
import { outputVariableOf } from '../derivations/job-names.ts'
import { isRefusal, refusalOf, refusalOfOutputs } from '../derivations/refusals.ts'
import { checkActionLimits } from '../../wire/jobs/action-limits.ts'
import { NixObjectFetchPlan, type LocateNixObjects } from './object-plan.ts'
import { hashPartOfPath } from '../encoding/store-path.ts'
import {
  dependenciesOf,
  type Derivation,
  type Graph,
  type InputRef,
} from '../../wire/jobs/derivation.ts'
import { refOfBytes, sha256, type Digest } from '../../wire/core/digest.ts'
import type { Entry } from '../../wire/core/tree.ts'
import { withGitCheckout } from './git-download.ts'

/** A compact summary of a derivation, since 50,000 may be in memory. */
export interface DerivationSummary {
  readonly outputs: ReadonlyMap<string, string>
  readonly inputs: readonly (readonly [derivation: string, outputs: readonly string[]])[]
  readonly sources: readonly string[]
}

export const summaryOf = (derivation: NixDerivation): DerivationSummary => ({
  outputs: new Map(derivation.outputs.map((output) => [output.name, output.path])),
  inputs: derivation.inputDerivations,
  sources: derivation.inputSources,
})

interface BlobCollector {
  addBytes(digest: Digest, bytes: Uint8Array): void
}

/** The output paths of derivations, by their `.drv` paths. */
export type PlannedBuilds = ReadonlyMap<string, readonly string[]>

/** Removes a target from those that are wanted, or throws the error. */
export type OnRefused = (target: string, error: unknown) => void

export interface GraphPlanDeps {
  /** Receives the blobs that the graph refers to. */
  readonly upload: BlobCollector
  readonly find: LocateNixObjects
  readonly read: (path: string) => NixDerivation | Promise<NixDerivation>
  /** Returns the inputs that provide a derivation's sources. */
  readonly inputsFor: (
    sources: readonly string[],
    plan: NixObjectFetchPlan,
  ) => Promise<Record<string, InputRef>>
  /** Whether to build the wanted derivations even if their outputs exist. */
  readonly rebuilds?: boolean
  /** Without it, a derivation that mesh refuses fails the plan. */
  readonly onRefused?: OnRefused | undefined
  /** The results of `refusalOf` for all known derivations, which spares `read` a pass. */
  readonly refusals?: ReadonlyMap<string, Error>
  /** Receives all that is left to build. */
  readonly onPlanned?: (toBuild: PlannedBuilds) => void
}

/**
 * Plans the build of the `wanted` derivations, whose store paths map to names in the graph. `known` has them and their
 * dependencies, in dependency order, as the graph has.
 */
export async function planDerivationGraph(
  deps: GraphPlanDeps,
  known: ReadonlyMap<string, DerivationSummary>,
  wanted: ReadonlyMap<string, string>,
): Promise<Graph> {
  const { upload, find, read, inputsFor, rebuilds = false } = deps
  const { onRefused = throwRefusal } = deps
  /** The derivations whose outputs no job can have. Others may still use those that exist. */
  const unfit = new Map<string, Error>()
  const taken = new Set(wanted.values())
  const beside = new Map<string, readonly string[]>()
  for (const [where, { outputs }] of known) {
    const refusal = refusalOfOutputs([...outputs.keys()], where)
    if (refusal !== undefined) unfit.set(where, refusal)
    const paths = outputs.size > 1 && refusal === undefined ? [...outputs.values()] : []
    for (const path of paths) beside.set(path, paths)
  }
  const plan = new NixObjectFetchPlan(find, taken, (path) => beside.get(path) ?? [])
  const forced = new Set(rebuilds ? wanted.keys() : [])
  let needed = await derivationsToBuild(known, plan, [...wanted.keys()], forced)
  // A plan that ends at its first refusal need not read each derivation twice.
  const findRefusal = async (path: string): Promise<Error | undefined> =>
    unfit.get(path) ??
    (deps.refusals ? deps.refusals.get(path) : deps.onRefused && refusalOf(await read(path), path))
  const refusals = await findRefusals(known, needed, findRefusal)
  for (const path of wanted.keys()) {
    const refusal = refusals.get(path) ?? unfit.get(path)
    if (refusal !== undefined) onRefused(path, refusal)
  }
  if (refusals.size > 0) needed = await derivationsToBuild(known, plan, [...wanted.keys()], forced)
  deps.onPlanned?.(new Map(needed.values().map((path) => [path, outputPathsOf(known, path)])))
  await plan.available([...needed].flatMap((path) => outputPathsOf(known, path)))
  const derivations: Derivation[] = []
  /** Refusals that show only once a job has its inputs, by the name of the job. */
  const late = new Map<string, Error>()
  const takeDownloads = (): void => {
    for (const download of plan.derivations.splice(0)) derivations.push(download)
  }
  for (const [path, { inputs: made, sources, outputs }] of known) {
    if (!needed.has(path)) continue
    const name = wanted.get(path) ?? uniqueDerivationName(path, taken)
    const objects = made.flatMap(([input, names]) => outputPathsOf(known, input, names))
    const inputs = plan.inputsFor(objects)
    for (const [output, object] of outputs)
      plan.provide(object, { kind: 'output', derivation: name, output: outputVariableOf(output) })
    // A refused derivation gets this far if an existing output refers to one of its outputs, which is missing.
    const refusal = refusals.get(path)
    if (refusal !== undefined) {
      late.set(name, refusal)
      continue
    }
    const ofSources = await inputsFor(sources, plan).catch((error: unknown) => {
      if (deps.onRefused === undefined || !isRefusal(error)) throw error
      late.set(name, error)
      return {}
    })
    takeDownloads()
    const derivation = await read(path)
    const seen = [...sources, ...objects]
    // The worker keeps outputs that exist already. It can hide them from the builder only if `seen` is not empty.
    const kept = forced.has(path) || seen.length === 0 ? {} : plan.closuresInMesh(outputs.values())
    const build = toMeshDerivation(derivation, {
      name,
      recipe: addBytes(upload, drvTextForWorker(derivation, seen)),
      inputs: { ...ofSources, ...inputs, ...kept },
      run: NIX_BUILD_TIME_LIMITS,
      where: path,
    })
    derivations.push(...withGitCheckout(derivation, build))
  }
  const existing = [...wanted].filter(([path]) => !needed.has(path))
  plan.inputsFor(existing.flatMap(([path]) => outputPathsOf(known, path)))
  // The graph outputs all targets, also those that it does not build.
  for (const [path, name] of existing) {
    const { outputs } = known.get(path) ?? missing(path)
    plan.add(
      name,
      new Map([...outputs].map(([output, object]) => [outputVariableOf(output), object])),
    )
  }
  takeDownloads()
  upload.addBytes(sha256(EMPTY_IMAGE_TREE), EMPTY_IMAGE_TREE)
  for (const [digest, bytes] of plan.blobs) upload.addBytes(digest, bytes)
  addOversized(late, derivations)
  for (const [path, target] of wanted) if (late.has(target)) onRefused(path, late.get(target))
  const [name = '', ...others] = wanted.values()
  return {
    v: 1,
    name: others.length === 0 ? name : `${name} and ${others.length} more`,
    derivations: late.size === 0 ? derivations : neededBy(wanted.values(), derivations),
    wanted: [...wanted.values()],
  }
}

const throwRefusal: OnRefused = (_target, error) => {
  throw error
}

/** Adds the jobs that are too large for a lease to `refusals`, and all that need a refused one. */
function addOversized(refusals: Map<string, Error>, jobs: readonly Derivation[]): void {
  for (const job of jobs) {
    const inputs = refusals.size === 0 ? [] : dependenciesOf(job)
    const ofInput = inputs.map((input) => refusals.get(input)).find(Boolean)
    if (ofInput !== undefined) refusals.set(job.name, ofInput)
    try {
      checkActionLimits(job)
    } catch (error) {
      if (!isRefusal(error)) throw error
      refusals.set(job.name, error)
    }
  }
}

/** Returns the targets and their dependencies among `jobs`, which are in dependency order. */
function neededBy(targets: Iterable<string>, jobs: readonly Derivation[]): Derivation[] {
  const needed = new Set(targets)
  for (const job of jobs.toReversed())
    if (needed.has(job.name)) for (const input of dependenciesOf(job)) needed.add(input)
  return jobs.filter(({ name }) => needed.has(name))
}

/** Returns the store paths of the named outputs of a derivation, or of all. */
function outputPathsOf(
  known: ReadonlyMap<string, DerivationSummary>,
  path: string,
  names?: readonly string[],
): string[] {
  const { outputs } = known.get(path) ?? missing(path)
  return names?.map((name) => outputs.get(name) ?? missing(path)) ?? [...outputs.values()]
}

/** Returns an error for each needed derivation that mesh refuses, or that needs such a one. */
async function findRefusals(
  known: ReadonlyMap<string, DerivationSummary>,
  needed: ReadonlySet<string>,
  findRefusal: (path: string) => Promise<Error | undefined>,
): Promise<Map<string, Error>> {
  const refusals = new Map<string, Error>()
  for (const [path, { inputs }] of known) {
    if (!needed.has(path)) continue
    const ofInput = inputs.map(([input]) => refusals.get(input)).find(Boolean)
    const refusal = ofInput ?? (await findRefusal(path))
    if (refusal !== undefined) refusals.set(path, refusal)
  }
  return refusals
}

/**
 * Returns the derivations whose needed outputs are not available, and the `forced` ones. If an output lacks only one of
 * its references, only that is built, as in Nix. Queries one graph level at a time.
 */
export async function derivationsToBuild(
  known: ReadonlyMap<string, DerivationSummary>,
  plan: NixObjectFetchPlan,
  wanted: readonly string[],
  forced: ReadonlySet<string> = new Set(),
): Promise<ReadonlySet<string>> {
  const positions = new Map(known.keys().map((path, at) => [path, at]))
  const producers = new Map<string, string>()
  for (const [path, { outputs }] of known)
    for (const object of outputs.values()) if (!producers.has(object)) producers.set(object, path)
  const positionOf = (path = ''): number => positions.get(path) ?? Infinity
  const built = new Set<string>()
  let level = new Map(wanted.map((path) => [path, new Set(outputPathsOf(known, path))]))
  while (level.size > 0) {
    await plan.available([...level.values().flatMap((objects) => objects)])
    const next = new Map<string, Set<string>>()
    const need = (path: string, object: string): void => {
      if (!built.has(path)) next.set(path, (next.get(path) ?? new Set<string>()).add(object))
    }
    for (const [path, objects] of level) {
      if (built.has(path)) continue
      const absent = [...objects].flatMap((object) => [...plan.missingFrom(object)])
      const isOfDependency = (object: string): boolean =>
        !objects.has(object) && positionOf(producers.get(object)) < positionOf(path)
      if (!forced.has(path) && absent.every(isOfDependency)) {
        for (const object of absent) need(producers.get(object) ?? missing(object), object)
        continue
      }
      built.add(path)
      for (const [input, names] of known.get(path)?.inputs ?? [])
        for (const object of outputPathsOf(known, input, names)) need(input, object)
    }
    level = next
  }
  return built
}

function missing(path: string): never {
  throw new Error(`${path} was not read`)
}

/** Returns a derivation's readable name, with a hash suffix if the name is taken. */
export function uniqueDerivationName(path: string, taken: Set<string>): string {
  const plain = nameOfDerivation(path)
  const hash = hashPartOfPath(path)
  const name = taken.has(plain) ? `${plain}-${hash.slice(0, 8)}` : plain
  taken.add(name)
  return name
}

function addBytes(upload: BlobCollector, bytes: Uint8Array): Entry {
  const ref = refOfBytes(bytes)
  upload.addBytes(ref.digest, bytes)
  return { kind: 'file', ...ref, executable: false }
}
