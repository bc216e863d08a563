/** Real derivations for the simulation, their jobs as a client plans them, and what a worker makes of such a job. */
import { isDeepStrictEqual } from 'node:util'
import { closureOf, type Closure, type NixObject } from '../../../src/nix/archives/closure.ts'
import type { NixDerivation } from '../../../src/nix/derivations/derivation-text.ts'
import {
  closureFetchDerivation,
  EMPTY_IMAGE_TREE,
} from '../../../src/nix/graphs/mesh-derivation.ts'
import { encodeNix32 } from '../../../src/nix/encoding/nix32.ts'
import { fixedOutputPath, sourceNixPath } from '../../../src/nix/encoding/store-path.ts'
import { refOfBytes } from '../../../src/wire/core/digest.ts'
import type { Entry } from '../../../src/wire/core/tree.ts'
import type { Action } from '../../../src/wire/jobs/action.ts'
import {
  DRV_INPUT_NAME,
  NARINFO_INPUT_NAME,
  type Derivation,
  type InputRef,
} from '../../../src/wire/jobs/derivation.ts'
import { drvOf, jobOf, type Drv } from '../../nix/sample-derivations.ts'
import { fileEntry, sha } from '../../scheduler/samples.ts'
import type { TreeSimulation } from '../tree/tree-simulation.ts'
import { closureWith, identityOf, objectOf, otherHashOf, STORE } from './store-truth.ts'

export const madeUpPath = (name: string, output: string): string =>
  `${STORE}/${encodeNix32(Buffer.from(sha(`${name} ${output}`), 'hex').subarray(0, 20))}-${name}`

export interface Package {
  readonly source: NixObject
  /** The upstream has signed these two. `library` refers to `base`. */
  readonly base: NixObject
  readonly library: NixObject
  /** The output of `fetch`. */
  readonly archive: NixObject
  readonly fetch: Drv
  /** It has no inputs. */
  readonly tool: Drv
  /** It is built from the source and the library, and refers only to the library. */
  readonly program: Drv
  /** It is built from the outputs of the other three, and refers to none. */
  readonly image: Drv
}

interface Recipe {
  readonly drv: Drv
  /** The variables of the job that builds it honestly. Undefined if its output path is not its own. */
  readonly env: Derivation['env'] | undefined
}

export class SimPackages {
  readonly #sim: TreeSimulation
  readonly #recipes = new Map<string, Recipe>()
  /** The objects that each list of narinfos describes. */
  readonly #downloads = new Map<string, Closure>()
  readonly #archives = new Map<string, NixObject>()

  constructor(sim: TreeSimulation) {
    this.#sim = sim
    sim.blobs?.places.addEverywhere(refOfBytes(EMPTY_IMAGE_TREE).digest)
  }

  make(name: string): Package {
    const { truth } = this.#sim.storePaths
    const files = objectOf('', `source of ${name}`)
    const path = sourceNixPath(STORE, `${name}-src`, { sha256: files.nar.sha256, references: [] })
    const source = truth.vouchFor({ ...files, path })
    const base = truth.sign(objectOf(madeUpPath(`${name}-base`, 'out'), `base of ${name}`))
    const library = truth.sign(objectOf(madeUpPath(`${name}-lib`, 'out'), name, [base.path]))
    const fixed = otherHashOf(fileEntry(`archive of ${name}`))
    const archive = objectOf(fixedOutputPath(STORE, `${name}.tar`, fixed), `archive of ${name}`)
    this.#archives.set(archive.path, truth.vouchFor(archive))
    const fetch = drvOf(`${name}.tar`, { fixed })
    const tool = drvOf(`${name}-tool`)
    const program = drvOf(name, {
      sources: [source.path, library.path],
      env: { keeps: library.path },
    })
    const image = drvOf(`${name}-image`, { inputs: [fetch, tool, program] })
    for (const drv of [fetch, tool, program, image])
      this.#recipes.set(keyOf(drv.recipe), { drv, env: jobOf(drv).env })
    return { source, base, library, archive, fetch, tool, program, image }
  }

  /** Returns the job of a derivation, which need not be a package's. */
  jobOf(drv: Drv, inputs: Readonly<Record<string, InputRef>> = {}): Derivation {
    const key = keyOf(drv.recipe)
    if (!this.#recipes.has(key)) this.#recipes.set(key, { drv, env: undefined })
    this.#sim.blobs?.places.addEverywhere(drv.recipe.digest)
    return jobOf(drv, inputs)
  }

  /** Returns a job that outputs the closure of `path`, from its inputs or from a cache that has `offered`. */
  downloadOf(path: string, offered: Closure, inputs: Record<string, InputRef> = {}): Derivation {
    const entry = fileEntry([...offered.values()].map(identityOf).join('\n'))
    this.#downloads.set(keyOf(entry), offered)
    if (entry.kind === 'file') this.#sim.blobs?.places.addEverywhere(entry.digest)
    return closureFetchDerivation('download', new Map([['out', path]]), {
      ...inputs,
      [NARINFO_INPUT_NAME]: { kind: 'entry', entry },
    })
  }

  /** Returns the closure that a worker makes; undefined if the job has neither a recipe nor narinfos. */
  build(action: Action, known: Closure): Closure | undefined {
    const named = (name: string): string =>
      keyOf(action.inputs.find(([path]) => path.endsWith(name))?.[1])
    const offered = this.#downloads.get(named(NARINFO_INPUT_NAME))
    if (offered !== undefined) {
      // A worker hashes what it downloads, but not what it takes from its inputs.
      const all = new Map([...offered, ...known])
      return closureOf(all, [action.env['out'] ?? ''])
    }
    const recipe = this.#recipes.get(named(DRV_INPUT_NAME))
    if (recipe === undefined) return undefined
    const { out, seen, derivation } = recipe.drv
    const { truth } = this.#sim.storePaths
    const visible = [...(seen.length === 0 ? known : closureOf(known, seen)).values()]
    const isHonest =
      recipe.env !== undefined &&
      Object.entries(recipe.env).every(([name, value]) => action.env[name] === value) &&
      !('LD_PRELOAD' in action.env) &&
      isDeepStrictEqual(action.argv.slice(1), []) &&
      !action.network &&
      (seen.length > 0 || visible.length === 0) &&
      visible.every((one) => truth.isGenuine(one))
    const references = keptBy(derivation)
    const archive = this.#archives.get(out)
    const text = `${out} ${isHonest} ${visible.map(identityOf).toSorted().join()}`
    const made = archive ? { ...archive, references } : objectOf(out, sha(text), references)
    if (isHonest && archive === undefined) truth.vouchFor(made)
    // An output that is among the inputs keeps its content.
    return closureOf(new Map([...closureWith(made), ...known]), [out])
  }
}

const keyOf = (entry: Entry | undefined): string => (entry?.kind === 'file' ? entry.digest : '')

const keptBy = ({ env }: NixDerivation): string[] =>
  env.flatMap(([name, value]) => (name === 'keeps' ? [value] : []))
