/**
 * Nix in the simulation: builds make closures, users upload and import other contents, and the coordinator applies the
 * rule of src/nix/path-agreement.ts. Its index of paths is lost in each crash, so only the journal has its decisions.
 *
 * **Invariant:** all jobs and all finished requests have the same content at a store path.
 */
import { closureOf, encodeClosure, type Closure, type NixObject } from '../../src/nix/closure.ts'
import { encodeNix32 } from '../../src/nix/nix32.ts'
import { agreeOn, contentIdOf, type Offer } from '../../src/nix/path-agreement.ts'
import { hashPartOfPath } from '../../src/nix/store-path.ts'
import type { PathQuestion } from '../../src/scheduler/state/events.ts'
import type { Request } from '../../src/scheduler/state/model.ts'
import type { Digest } from '../../src/wire/core/digest.ts'
import type { Entry } from '../../src/wire/core/tree.ts'
import type { Action } from '../../src/wire/jobs/action.ts'
import { NIX_STORE_BUILDER, type Derivation } from '../../src/wire/jobs/derivation.ts'
import { NIX_REVISION_ENV } from '../../src/wire/released/disguises.ts'
import { fileEntry, sha } from '../scheduler/samples.ts'
import type { SimOwner } from './sim-owner.ts'
import type { Simulation } from './simulation.ts'

const pathOf = (name: string, output: string): string =>
  `/nix/store/${encodeNix32(Buffer.from(sha(`${name} ${output}`), 'hex').subarray(0, 20))}-${name}`

const objectOf = (path: string, salt: string, references: readonly string[] = []): NixObject => ({
  path,
  entry: fileEntry(`${path} ${salt}`),
  nar: { sha256: sha(`${path} ${salt}`), sizeBytes: 1 },
  references: references.toSorted(),
})

export class SimNixPaths {
  readonly #sim: Simulation
  readonly #closures = new Map<Digest, Closure>()
  /** The content that was first seen in use at each path. */
  readonly #used = new Map<string, Digest>()
  readonly #paths: string[] = []
  /** Number of closures in which the coordinator has replaced an object. */
  replacedCount = 0

  constructor(sim: Simulation) {
    this.#sim = sim
  }

  /** Makes a build with two outputs. Some of its inputs come from its user's own store. */
  convert(derivation: Derivation): Derivation {
    const { name, inputs } = derivation
    if (derivation.fetch !== undefined) return derivation
    const env = { out: pathOf(name, 'out'), dev: pathOf(name, 'dev') }
    this.#paths.push(env.out, env.dev)
    const local = Object.entries(inputs).flatMap(([input, ref]) =>
      ref.kind === 'output' && this.#sim.dice.chance(0.15)
        ? [[`${input}_local`, { kind: 'entry', entry: this.#local(pathOf(ref.derivation, 'out')) }]]
        : [],
    )
    return {
      ...derivation,
      builder: NIX_STORE_BUILDER,
      env: { ...env, ...NIX_REVISION_ENV },
      outputs: ['dev', 'out'],
      inputs: { ...inputs, ...Object.fromEntries(local) },
    }
  }

  #local(path: string): Extract<Entry, { kind: 'dir' }> {
    const entry = this.#add(
      new Map([[path, objectOf(path, `local ${this.#sim.dice.between(1, 3)}`)]]),
    )
    this.#sim.places.addEverywhere(entry.digest)
    return entry
  }

  #add(closure: Closure): Extract<Entry, { kind: 'dir' }> {
    const { entry } = encodeClosure(closure)
    this.#closures.set(entry.digest, closure)
    return entry
  }

  #closureAt({ digest }: { readonly digest: Digest }): Closure {
    return this.#closures.get(digest) ?? new Map()
  }

  /** Returns the outputs of a build, which refer to all its inputs. */
  build({ inputs, env, outputs }: Action, salt: string): Record<string, Entry> {
    const known = new Map(inputs.flatMap(([, entry]) => this.#use(entry, 'a job')))
    const paths = outputs.map(([name]) => [name, env[name] ?? ''] as const)
    const references = [...known.keys()].filter((path) => paths.every(([, own]) => own !== path))
    for (const [, path] of paths) known.set(path, objectOf(path, salt, references))
    return Object.fromEntries(
      paths.map(([name, path]) => [name, this.#add(closureOf(known, [path]))]),
    )
  }

  checkOutputs({ steps, wire }: Request): void {
    for (const { isWanted, outputs = {} } of steps.values())
      for (const entry of isWanted ? Object.values(outputs) : []) this.#use(entry, wire.id)
  }

  #use(entry: Entry, user: string): [string, NixObject][] {
    const objects = entry.kind === 'dir' ? [...this.#closureAt(entry)] : []
    for (const [path, object] of objects) {
      const content = this.#used.get(path) ?? contentIdOf(object)
      this.#used.set(path, content)
      this.#sim.check(content === contentIdOf(object), `${user} has a second content of ${path}`)
    }
    return objects
  }

  upload(owner: SimOwner): void {
    const output = this.#sim.dice.pick(this.#paths)
    const ref = this.#local(output)
    this.#agree(owner, {
      closures: [{ ref, objects: this.#closureAt(ref), output }],
      isUpload: true,
    })
  }

  answer(owner: SimOwner, { id, closures, ...origin }: PathQuestion): void {
    const { clock, dice } = this.#sim
    clock.setTimer(dice.chance(0.1) ? dice.between(100, 3_000) : dice.between(1, 20), () => {
      if (!owner.isAlive) return
      const agreed = this.#agree(owner, {
        ...origin,
        closures: closures.map(({ output, ...ref }) => ({
          ref,
          objects: this.#closureAt(ref),
          output,
        })),
      })
      owner.apply({ type: 'agreed', id, closures: agreed })
    })
  }

  #agree(owner: SimOwner, offer: Offer): Offer['closures'][number]['ref'][] {
    const { paths } = owner.scheduler.state
    const agreement = agreeOn(offer, {
      decisionOf: (path) => paths.find(hashPartOfPath(path)),
      closureAt: (ref) => this.#closureAt(ref),
    })
    if (agreement.kind !== 'agreed') throw new Error(`the paths are ${agreement.kind}`)
    for (const one of agreement.closures) {
      if (offer.closures.includes(one)) continue
      this.replacedCount += 1
      this.#sim.places.addEverywhere(this.#add(one.objects).digest)
    }
    const decisions = agreement.decisions.map((one) => ({
      ...one,
      closure: { digest: one.closure.digest, size: one.closure.size },
    }))
    owner.apply({ type: 'decided', decisions })
    return agreement.closures.map(({ ref: { digest, size } }) => ({ digest, size }))
  }
}
