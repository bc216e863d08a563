/**
 * Converts Nix and Guix derivations to a mesh graph. The graph stops at objects that already exist in the mesh, a
 * binary cache or the local store.
 */
import { MeshError } from '../base/errors.ts'
import { isAttributeTrue } from './attributes.ts'
import type { StoreDerivation } from './derivation-text.ts'
import {
  EMPTY_IMAGE_TREE,
  inputNameOfPath,
  toMeshDerivation,
  nameOfDerivation,
  drvTextForWorker,
  NIX_BUILD_TIME_LIMITS,
  outputVariableOf,
} from './mesh-derivation.ts'
import { StoreObjectFetchPlan, type LocateStoreObjects } from './object-plan.ts'
import { hashPartOfPath } from './store-path.ts'
import {
  DERIVATIONS_MAX,
  type Derivation,
  type Graph,
  type InputRef,
} from '../wire/jobs/derivation.ts'
import { refOfBytes, sha256, type Digest } from '../wire/core/digest.ts'
import type { Entry } from '../wire/core/tree.ts'
import { API_BODY_BYTES_MAX } from '../wire/work/work-messages.ts'

/** A compact summary of a derivation, since 50,000 may be in memory. */
export interface DerivationSummary {
  readonly outputs: ReadonlyMap<string, string>
  readonly inputs: readonly (readonly [derivation: string, outputs: readonly string[]])[]
  readonly sources: readonly string[]
}

export const summaryOf = (derivation: StoreDerivation): DerivationSummary => ({
  outputs: new Map(derivation.outputs.map((output) => [output.name, output.path])),
  inputs: derivation.inputDerivations,
  sources: derivation.inputSources,
})

/** Maximum JSON size of one request's derivations, leaving space for the rest of the request body. */
const PART_BYTES_MAX = API_BODY_BYTES_MAX - 1024 * 1024

interface BlobCollector {
  addBytes(digest: Digest, bytes: Uint8Array): void
}

export interface GraphPlanDeps {
  /** Receives the blobs that the graph refers to. */
  readonly upload: BlobCollector
  readonly find: LocateStoreObjects
  readonly read: (path: string) => StoreDerivation | Promise<StoreDerivation>
  /** Returns the inputs that provide a derivation's sources. */
  readonly inputsFor: (
    sources: readonly string[],
    plan: StoreObjectFetchPlan,
  ) => Promise<Record<string, InputRef>>
  readonly partBytesMax?: number
}

/**
 * Plans the build of the `wanted` derivations, whose store paths map to names in the graph. `known` has them and their
 * dependencies, in dependency order. An oversized graph is returned in parts, dependencies first; the next call finds
 * the built outputs.
 */
export async function planDerivationGraph(
  { upload, find, read, inputsFor, partBytesMax = PART_BYTES_MAX }: GraphPlanDeps,
  known: ReadonlyMap<string, DerivationSummary>,
  wanted: ReadonlyMap<string, string>,
): Promise<{ readonly graph: Graph; readonly laterCount: number }> {
  const taken = new Set(wanted.values())
  const plan = new StoreObjectFetchPlan(find, taken)
  const needed = await derivationsToBuild(known, plan, [...wanted.keys()])
  const names = new Map<string, string>()
  const derivations: Derivation[] = []
  let sizeBytes = 0
  for (const [path, { inputs: made, sources }] of known) {
    if (!needed.has(path)) continue
    const name = wanted.get(path) ?? uniqueDerivationName(path, taken)
    const inputs = await inputsFor(sources, plan)
    const seen = [...sources]
    for (const [input, outputs] of made)
      for (const output of outputs) {
        const object = known.get(input)?.outputs.get(output) ?? missing(input)
        const derivation = names.get(input)
        seen.push(object)
        // Name inputs by store path, since different derivations may produce the same object.
        if (derivation === undefined) Object.assign(inputs, plan.inputsFor([object]))
        else
          inputs[inputNameOfPath(object)] = {
            kind: 'output',
            derivation,
            output: outputVariableOf(output),
          }
      }
    const derivation = await read(path)
    refuseOpen(path, derivation)
    const recipe = addBytes(upload, drvTextForWorker(derivation, seen))
    const whole = toMeshDerivation(derivation, {
      name,
      recipe,
      inputs,
      run: NIX_BUILD_TIME_LIMITS,
      where: path,
    })
    sizeBytes += JSON.stringify(whole).length
    const isFull =
      sizeBytes > partBytesMax || derivations.length + plan.derivations.length >= DERIVATIONS_MAX
    if (isFull && derivations.length > 0) break
    derivations.push(whole)
    names.set(path, name)
  }
  const laterCount = needed.size - names.size
  const asked =
    laterCount === 0 ? [...wanted.keys()] : neededLater(known, { needed, names, wanted })
  for (const path of asked) {
    if (names.has(path)) continue
    const { outputs } = known.get(path) ?? missing(path)
    const name = wanted.get(path) ?? missing(path)
    plan.add(
      name,
      new Map([...outputs].map(([output, object]) => [outputVariableOf(output), object])),
    )
    names.set(path, name)
  }
  upload.addBytes(sha256(EMPTY_IMAGE_TREE), EMPTY_IMAGE_TREE)
  for (const [digest, bytes] of plan.blobs) upload.addBytes(digest, bytes)
  const [name = '', ...others] = wanted.values()
  const graph: Graph = {
    v: 1,
    name: others.length === 0 ? name : `${name} and ${others.length} more`,
    derivations: [...plan.derivations, ...derivations],
    wanted: asked.map((path) => names.get(path) ?? missing(path)),
  }
  return { graph, laterCount }
}

/** Returns the targets of one batch of a split graph: derivations that the user or a later batch needs. */
function neededLater(
  known: ReadonlyMap<string, DerivationSummary>,
  {
    needed,
    names,
    wanted,
  }: {
    readonly needed: ReadonlySet<string>
    readonly names: ReadonlyMap<string, string>
    readonly wanted: ReadonlyMap<string, string>
  },
): string[] {
  const later = [...needed].filter((path) => !names.has(path))
  const inputs = later.flatMap((path) => known.get(path)?.inputs.map(([input]) => input) ?? [])
  return [...new Set([...inputs, ...wanted.keys()])].filter((path) => names.has(path))
}

/** Rejects derivations that opt out of the sandbox, since their outputs depend on the machine. Throws MESH0203. */
function refuseOpen(path: string, derivation: StoreDerivation): void {
  const open = ['__noChroot', '__impure'].find((name) => isAttributeTrue(derivation, name))
  if (open !== undefined)
    throw new MeshError(
      'MESH0203',
      `${path} has ${open}: it would see the machine that builds it`,
      {
        hints: [`build it without ${open}, or on one machine by nix-build`],
      },
    )
}

/** Returns the derivations whose needed outputs are not available. Queries one graph level at a time. */
export async function derivationsToBuild(
  known: ReadonlyMap<string, DerivationSummary>,
  plan: StoreObjectFetchPlan,
  wanted: readonly string[],
): Promise<ReadonlySet<string>> {
  const built = new Set<string>()
  let level = new Map(wanted.map((path) => [path, [...(known.get(path)?.outputs.keys() ?? [])]]))
  while (level.size > 0) {
    const needed = [...level].map(([path, outputs]) => {
      const { outputs: paths } = known.get(path) ?? missing(path)
      return [path, outputs.flatMap((output) => paths.get(output) ?? [])] as const
    })
    const available = await plan.available(needed.flatMap(([, paths]) => paths))
    const next = new Map<string, string[]>()
    for (const [path, paths] of needed) {
      if (built.has(path) || paths.every((object) => available.has(object))) continue
      built.add(path)
      for (const [input, outputs] of known.get(path)?.inputs ?? [])
        if (!built.has(input))
          next.set(input, [...new Set([...(next.get(input) ?? []), ...outputs])])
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
