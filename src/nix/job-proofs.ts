/**
 * Derives the output paths of derivations as Nix and Guix do, and recognizes the jobs that build exactly such a
 * derivation (ADR 20). A `.drv` path is a hash of its file, so what one member has proven holds for all. Pure.
 */
import { BoundedMap } from '../base/bounded-map.ts'
import { MeshError } from '../base/errors.ts'
import { refOfBytes, sha256, type Digest } from '../wire/core/digest.ts'
import { requiredExtensionNames } from '../wire/core/extensions.ts'
import {
  CHECKOUT_INPUT_NAME,
  DRV_INPUT_NAME,
  isDownload,
  NIX_STORE_BUILDER,
  type Derivation,
  type Graph,
} from '../wire/jobs/derivation.ts'
import { type Member, withStanding } from '../wire/jobs/path-decisions.ts'
import { isCurrentNixJob } from '../wire/jobs/nix-revision.ts'
import { withoutGuardVariables } from '../wire/jobs/field-guards.ts'
import { DerivationHashes } from './derivation-hash.ts'
import { parseDerivation, type NixDerivation } from './derivation-text.ts'
import { isDownloadVariable } from './download-options.ts'
import {
  drvTextForWorker,
  NIX_BUILD_TIME_LIMITS,
  refusalOf,
  toMeshDerivation,
} from './mesh-derivation.ts'

/** At about 600 bytes each. The largest graph fits. */
const PROVEN_MAX = 300_000
/** The few derivations with many outputs or features are forgotten sooner, and none may take more than `CHARS_MAX`. */
const WIDE_MAX = 1_000
const WIDE_CHARS = 1_024
const CHARS_MAX = 128 * 1024

interface Proven {
  readonly hash: string
  /** The path of each output, by its name. */
  readonly outputs: ReadonlyMap<string, string>
  /** Undefined for a derivation that mesh does not build. */
  readonly job: ExpectedJob | undefined
}

interface ExpectedJob {
  readonly shape: Digest
  readonly features: readonly string[]
  /** If its recipe lists no inputs, a builder sees all that the job has. */
  readonly hasInputs: boolean
}

export class JobProofs {
  readonly #proven = new BoundedMap<string, Proven>(PROVEN_MAX)
  readonly #wide = new BoundedMap<string, true>(WIDE_MAX, (path) => this.#proven.delete(path))

  /** Whether the derivation is proven. It is then the last to be forgotten. */
  keeps(path: string): boolean {
    const proven = this.#proven.get(path)
    if (proven !== undefined) this.#proven.setNewest(path, proven)
    if (this.#wide.has(path)) this.#wide.setNewest(path, true)
    return proven !== undefined
  }

  /** Throws MESH0201, MESH0203 if a path is false, MESH0211, and MESH0206 if an input is not proven. */
  add(path: string, text: string): void {
    if (this.keeps(path)) return
    const derivation = parseDerivation(text, path)
    const outputs = new Map(derivation.outputs.map((output) => [output.name, output.path]))
    const hashes = new DerivationHashes({
      get: (input) => this.#proven.get(input)?.hash,
      set: (_, hash) => this.#keep(path, { hash, outputs, job: this.#jobOf(path, derivation) }),
    })
    hashes.add(path, derivation, text)
  }

  #keep(path: string, proven: Proven): void {
    const names = [...proven.outputs, proven.job?.features ?? []].flat().join(' ')
    if (names.length > CHARS_MAX)
      throw new MeshError(
        'MESH0211',
        `the outputs and features of ${path} have ${names.length} characters, and the limit is ${CHARS_MAX}`,
      )
    if (names.length > WIDE_CHARS) this.#wide.setNewest(path, true)
    // A copy, since V8 would keep the whole text for the strings that are slices of it.
    this.#proven.set(path, structuredClone(proven))
  }

  #jobOf(where: string, derivation: NixDerivation): ExpectedJob | undefined {
    const made = derivation.inputDerivations.flatMap(([input, names]) => {
      const { outputs } = this.#proven.get(input) ?? {}
      return names.map((name) => outputs?.get(name))
    })
    if (!made.every((path) => path !== undefined) || refusalOf(derivation, where)) return undefined
    const seen = [...derivation.inputSources, ...made]
    const ref = refOfBytes(drvTextForWorker(derivation, seen))
    const job = toMeshDerivation(derivation, {
      name: '',
      inputs: {},
      run: NIX_BUILD_TIME_LIMITS,
      where,
      recipe: { kind: 'file', ...ref, executable: false },
    })
    return { shape: shapeOf(job), features: job.needs.features, hasInputs: seen.length > 0 }
  }

  /** Returns the graph with the standing of each job of Nix or Guix. Throws MESH0603 for a job that `by` may not submit. */
  admit(graph: Graph, by: Member): Graph {
    const derivations = graph.derivations.map((job) => {
      if (job.builder !== NIX_STORE_BUILDER) return job
      const doubt = this.#doubtOf(job)
      if (by.maySupply) return withStanding(job, doubt || isDownload(job) ? undefined : 'proven')
      if (doubt === undefined) return withStanding(job, 'restricted')
      throw new MeshError(
        'MESH0603',
        `${by.user} may not supply store paths, and the job ${job.name} ${doubt}`,
        { hints: [HINT] },
      )
    })
    const isChanged = derivations.some((job, at) => job !== graph.derivations[at])
    return isChanged ? { ...graph, derivations } : graph
  }

  #doubtOf(job: Derivation): string | undefined {
    const { where, inputs, needs, network, run } = job
    if (!isCurrentNixJob(job)) return 'was planned by mesh 0.5 or earlier'
    // The rule of paths judges what a download brings. Its log must not become that of a derivation.
    if (isDownload(job)) return where === undefined ? undefined : `is no build of ${where}`
    const expected = this.#proven.get(where ?? '')?.job
    if (expected === undefined) return 'comes without its derivation'
    const isExpected =
      shapeOf(job) === expected.shape &&
      expected.features.every((feature) => needs.features.includes(feature)) &&
      // A fixed output is the same whatever its builder gets.
      (network ||
        ((expected.hasInputs || Object.keys(inputs).length === 1) &&
          (run.credentials ?? []).length === 0 &&
          !(CHECKOUT_INPUT_NAME in inputs)))
    return isExpected ? undefined : `is not what ${where} describes`
  }
}

const HINT =
  'submit the .drv file with mesh 0.7 or newer; if you did, the root has just restarted: submit it again'

/** Covers all that a client can choose and a builder can notice, except the closures, the limits and the worker. */
function shapeOf(job: Derivation): Digest {
  const { args, outputs, system, hosts, image, variants, network, sealed, tools, vm } = job
  const env = Object.entries(withoutGuardVariables(job, job.env))
    .filter(([name]) => !(network && isDownloadVariable(name)))
    .toSorted(([a], [b]) => (a < b ? -1 : 1))
  const entries = [job.inputs[DRV_INPUT_NAME], ...(image ?? [])].map((input) =>
    input?.kind === 'entry' && input.entry.kind !== 'symlink'
      ? [input.entry.kind, input.entry.digest]
      : null,
  )
  const hasOwnMachine = vm !== undefined && (vm.isRoot || vm.kernel !== undefined)
  return sha256(
    JSON.stringify([
      ...[args, env, entries, outputs.toSorted(), system, hosts, variants.length, network, sealed],
      ...[tools, hasOwnMachine, job.fetch ?? null, job.optional ?? [], requiredExtensionNames(job)],
    ]),
  )
}
