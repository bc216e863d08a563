/**
 * Derives the output paths of derivations as Nix and Guix do, and recognizes the jobs that build exactly such a
 * derivation (ADR 20). A `.drv` path is a hash of its file, so what one member has proven holds for all. Pure.
 */
import { BoundedMap } from '../../base/bounded-map.ts'
import { MeshError } from '../../base/errors.ts'
import { refOfBytes, sha256, type Digest } from '../../wire/core/digest.ts'
import {
  CHECKOUT_INPUT_NAME,
  isDownload,
  NIX_STORE_BUILDER,
  type Derivation,
  type Graph,
} from '../../wire/jobs/derivation.ts'
import { type Member, withStanding } from '../../wire/jobs/path-decisions.ts'
import { isCurrentNixJob } from '../../wire/jobs/nix-revision.ts'
import { proofShapeOf } from '../../wire/jobs/derivation-fields.ts'
import { DerivationHashes, fixedOutput } from '../derivations/derivation-hash.ts'
import { parseDerivation, type NixDerivation } from '../derivations/derivation-text.ts'
import { isDownloadVariable } from '../derivations/download-options.ts'
import { drvTextForWorker, NIX_BUILD_TIME_LIMITS, toMeshDerivation } from './mesh-derivation.ts'
import { ProvenInputs } from '../paths/proven-inputs.ts'
import { refusalOf } from '../derivations/refusals.ts'

/** At about 600 bytes each. The largest graph fits. */
const PROVEN_MAX = 300_000
/** The few derivations with many outputs are forgotten sooner, and none may take more than `CHARS_MAX`. */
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
  /** If its recipe lists no inputs, a builder sees all that the job has. */
  readonly hasInputs: boolean
}

export class JobProofs {
  readonly inputs = new ProvenInputs()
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
      set: (_, hash) => {
        const made = this.#madeInputsOf(derivation)
        this.#keep(path, { hash, outputs, job: made && this.#jobOf(path, derivation, made) })
        // A fixed output is the same whatever it is made from.
        if (fixedOutput(derivation)) this.inputs.add(outputs.values(), { made: [], sources: [] })
        else if (made) this.inputs.add(outputs.values(), { made, sources: derivation.inputSources })
      },
    })
    hashes.add(path, derivation, text)
  }

  #keep(path: string, proven: Proven): void {
    const names = [...proven.outputs].flat().join(' ')
    if (names.length > CHARS_MAX)
      throw new MeshError(
        'MESH0211',
        `the outputs of ${path} have ${names.length} characters, and the limit is ${CHARS_MAX}`,
      )
    if (names.length > WIDE_CHARS) this.#wide.setNewest(path, true)
    // A copy, since V8 would keep the whole text for the strings that are slices of it.
    this.#proven.set(path, structuredClone(proven))
  }

  #madeInputsOf(derivation: NixDerivation): string[] | undefined {
    const made = derivation.inputDerivations.flatMap(([input, names]) => {
      const { outputs } = this.#proven.get(input) ?? {}
      return names.map((name) => outputs?.get(name))
    })
    return made.every((path) => path !== undefined) ? made : undefined
  }

  #jobOf(
    where: string,
    derivation: NixDerivation,
    made: readonly string[],
  ): ExpectedJob | undefined {
    if (refusalOf(derivation, where)) return undefined
    const seen = [...derivation.inputSources, ...made]
    const ref = refOfBytes(drvTextForWorker(derivation, seen))
    const job = toMeshDerivation(derivation, {
      name: '',
      inputs: {},
      run: NIX_BUILD_TIME_LIMITS,
      where,
      recipe: { kind: 'file', ...ref, executable: false },
    })
    return { shape: shapeOf(job), hasInputs: seen.length > 0 }
  }

  /** Returns the graph with the standing of each job of Nix or Guix. Throws MESH0603 for a job that `by` may not submit. */
  admit(graph: Graph, by: Member): Graph {
    const derivations = graph.derivations.map((job) => {
      if (job.builder !== NIX_STORE_BUILDER) return job
      const isProven = this.#isProven(job)
      if (by.maySupply)
        return withStanding(job, isProven && !isDownload(job) ? 'proven' : undefined)
      if (isProven) return withStanding(job, 'restricted')
      if (isCurrentNixJob(job)) return withStanding(withKeyOf(by, job), 'private')
      throw new MeshError(
        'MESH0603',
        `${by.user} may not supply store paths, and the job ${job.name} was planned by mesh 0.5 or earlier`,
        { hints: ['submit the .drv file with this version of mesh'] },
      )
    })
    const isChanged = derivations.some((job, at) => job !== graph.derivations[at])
    return isChanged ? { ...graph, derivations } : graph
  }

  #isProven(job: Derivation): boolean {
    const { where, inputs, network, run } = job
    if (!isCurrentNixJob(job)) return false
    // The rule of paths judges what a download brings. Its log must not become that of a derivation.
    if (isDownload(job)) return where === undefined
    const expected = this.#proven.get(where ?? '')?.job
    return (
      expected !== undefined &&
      shapeOf(job) === expected.shape &&
      // A fixed output is the same whatever its builder gets.
      (network ||
        ((expected.hasInputs || Object.keys(inputs).length === 1) &&
          (run.credentials ?? []).length === 0 &&
          !(CHECKOUT_INPUT_NAME in inputs)))
    )
  }
}

/**
 * Gives the job a cache key that only this user's jobs have. Its needs are the user's choice and no part of a key, so
 * another member must neither share its attempt nor get its result. The builder does not see the variable.
 */
const withKeyOf = ({ user, holder }: Member, job: Derivation): Derivation => ({
  ...job,
  env: { ...job.env, mesh_private_to: sha256(`${holder ?? ''} ${user}`) },
})

/** A fixed output is the same wherever it is downloaded from. */
function shapeOf(job: Derivation): Digest {
  if (!job.network) return proofShapeOf(job)
  const env = Object.entries(job.env).filter(([name]) => !isDownloadVariable(name))
  return proofShapeOf({ ...job, env: Object.fromEntries(env) })
}
