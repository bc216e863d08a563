/**
 * Nix in the simulation: builds make closures, users upload and import other contents, and the coordinator applies the
 * rule of src/nix/paths/path-agreement.ts. Its index of paths is lost in each crash, so only the journal has its decisions.
 *
 * **Invariants:** each shared decision, and each finished request and job of another member than a liar, has only genuine
 * contents (store-truth.ts), so none that rests on a private path. All of them have the same content at a store path.
 */
import { closureOf, type Closure, type NixObject } from '../../../src/nix/archives/closure.ts'
import type { Member } from '../../../src/wire/jobs/path-decisions.ts'
import { hashPartOfPath } from '../../../src/nix/encoding/store-path.ts'
import type { Request } from '../../../src/scheduler/state/model.ts'
import type { Digest } from '../../../src/wire/core/digest.ts'
import type { Action } from '../../../src/wire/jobs/action.ts'
import type { Entry } from '../../../src/wire/core/tree.ts'
import { NIX_STORE_BUILDER, type Derivation } from '../../../src/wire/jobs/derivation.ts'
import type { PathDecision } from '../../../src/wire/jobs/path-decisions.ts'
import { NIX_REVISION_ENV } from '../../../src/wire/jobs/nix-revision.ts'
import type { TreeProcess } from '../tree/tree-process.ts'
import { madeUpPath, SimPackages } from './sim-packages.ts'
import type { TreeSimulation } from '../tree/tree-simulation.ts'
import { closureWith, identityOf, objectOf, StoreTruth } from './store-truth.ts'

export const SUPPLIER: Member = { user: 'test/local', maySupply: true }
export const LIAR: Member = { user: 'liar/local', maySupply: false }
/** It may not supply either, and is honest. */
export const DEVELOPER: Member = { user: 'developer/local', maySupply: false }

export const isLiar = (user: string): boolean => user.startsWith('liar')

export class SimNixPaths {
  readonly truth = new StoreTruth()
  readonly packages: SimPackages
  /** The input closures that only workers can read, and until when. */
  readonly hidden = new Map<Digest, 'the job ends' | 'forever'>()
  /** The output paths of the suppliers' jobs. */
  readonly paths: string[] = []
  readonly #sim: TreeSimulation
  /** The content that was first seen in use at each hash part. */
  readonly #used = new Map<string, string>()
  /** The names of the suppliers' jobs, which are their first arguments too. */
  readonly #supplied = new Set<string>()
  /** Number of closures in which the coordinator has replaced an object. */
  replacedCount = 0
  /** How often a job may have run again because the root could not check its inputs. */
  uncheckedCount = 0
  /** The users who have lost the right to supply. */
  readonly demoted = new Set<string>()

  constructor(sim: TreeSimulation) {
    this.#sim = sim
    this.packages = new SimPackages(sim)
  }

  /** Makes a build with two outputs. Some of its inputs come from its user's own store. */
  convert(derivation: Derivation): Derivation {
    const { name, inputs } = derivation
    if (derivation.fetch !== undefined) return derivation
    const env = { out: madeUpPath(name, 'out'), dev: madeUpPath(name, 'dev') }
    this.paths.push(env.out, env.dev)
    this.#supplied.add(name)
    const local = Object.entries(inputs).flatMap(([input, ref]) => {
      if (ref.kind !== 'output' || !this.#sim.dice.chance(0.15)) return []
      const entry = this.publish(closureWith(this.#local(madeUpPath(ref.derivation, 'out'))))
      return [[`${input}_local`, { kind: 'entry', entry }]]
    })
    return {
      ...derivation,
      builder: NIX_STORE_BUILDER,
      env: { ...env, ...NIX_REVISION_ENV },
      outputs: ['dev', 'out'],
      inputs: { ...inputs, ...Object.fromEntries(local) },
    }
  }

  #local(path: string): NixObject {
    return this.truth.vouchFor(objectOf(path, `${path} local ${this.#sim.dice.between(1, 3)}`))
  }

  /** Makes the closure available to all workers. */
  publish(closure: Closure): Extract<Entry, { kind: 'dir' }> {
    const entry = this.truth.add(closure)
    this.#sim.blobs?.places.addEverywhere(entry.digest)
    return entry
  }

  /** Returns the outputs of a build. Without a recipe, they refer to all its inputs. */
  build(action: Action, job: string, salt: string): Record<string, Entry> {
    const { inputs, env, outputs, argv } = action
    const isSupplied = this.#supplied.has(argv[1] ?? '')
    const waiters = [...(this.#sim.root?.driver.scheduler.state.jobs.get(job)?.waiters ?? [])]
    if (isSupplied || waiters.some(({ request }) => !isLiar(request.wire.user)))
      for (const [, entry] of inputs) this.#use(entry, 'a job')
    const known = new Map(inputs.flatMap(([, entry]) => [...this.#closureIn(entry)]))
    const closure = this.packages.build(action, known)
    if (closure !== undefined) return { out: this.truth.add(closure) }
    const paths = outputs.map(([name]) => [name, env[name] ?? ''] as const)
    const references = [...known.keys()].filter((path) => paths.every(([, own]) => own !== path))
    for (const [, path] of paths) {
      const made = objectOf(path, `${path} ${salt}`, references)
      known.set(path, isSupplied ? this.truth.vouchFor(made) : made)
    }
    return Object.fromEntries(
      paths.map(([name, path]) => [name, this.truth.add(closureOf(known, [path]))]),
    )
  }

  #closureIn(entry: Entry): Closure {
    return entry.kind === 'dir' ? this.truth.closureAt(entry) : new Map()
  }

  checkOutputs({ steps, wire }: Request): void {
    for (const { isWanted, outputs = {} } of steps.values())
      for (const entry of isWanted ? Object.values(outputs) : []) this.#use(entry, wire.id)
  }

  /** Whoever asks for the path gets the decision's whole closure. */
  checkDecision({ path, closure }: PathDecision, before: PathDecision | undefined): void {
    const objects = this.truth.closureAt(closure)
    for (const object of objects.values()) this.#checkGenuine(object, `the decision about ${path}`)
    const [now, first] = [
      objects.get(path),
      before && this.truth.closureAt(before.closure).get(before.path),
    ]
    this.#sim.check(now !== undefined, `the decision about ${path} has a closure without it`)
    if (now !== undefined && first !== undefined)
      this.#sim.check(identityOf(now) === identityOf(first), `a decision replaces ${first.path}`)
  }

  #checkGenuine(object: NixObject, user: string): void {
    this.#sim.check(this.truth.isGenuine(object), `${user} has a false content of ${object.path}`)
  }

  #use(entry: Entry, user: string): void {
    for (const [path, object] of this.#closureIn(entry)) {
      this.#checkGenuine(object, user)
      const first = this.#used.get(hashPartOfPath(path)) ?? identityOf(object)
      this.#used.set(hashPartOfPath(path), first)
      this.#sim.check(first === identityOf(object), `${user} has a second content of ${path}`)
    }
  }

  /** Uploads a supplier's own content of some job's output. */
  uploadLocal(root: TreeProcess): void {
    this.upload(root, this.#local(this.#sim.dice.pick(this.paths)), { by: SUPPLIER })
  }

  /** Returns whether all members have this content afterwards. The caller vouches for what a supplier may send. */
  upload(
    root: TreeProcess,
    object: NixObject,
    how: { readonly by: Member; readonly claimsAddress?: boolean; readonly mayBePrivate?: boolean },
  ): boolean {
    const objects = closureWith(object)
    const closures = [{ ref: this.publish(objects), objects, output: object.path }]
    const flags = { claimsAddress: false, mayBePrivate: false }
    const agreed = root.pathAuthority.agree({ kind: 'upload', closures, ...flags, ...how })
    return agreed.kind === 'agreed' && agreed.refused.length === 0 && !agreed.unproven
  }
}
