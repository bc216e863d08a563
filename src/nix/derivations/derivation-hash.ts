/**
 * Computes the store paths of a derivation and its outputs.
 *
 * An output path depends on all inputs, but a fixed-output input contributes only its content hash, not how it is
 * fetched.
 */
import { hash } from 'node:crypto'
import { MeshError } from '../../base/errors.ts'
import { printDerivation, type NixDerivation } from './derivation-text.ts'
import {
  fixedOutputPath,
  nameOf,
  outputPath,
  parseNixPath,
  textFileNixPath,
  type NixStoreDirectory,
} from '../encoding/store-path.ts'

const SUFFIX = '.drv'
/** What an impure derivation has in place of each output's hash. */
const IMPURE = 'impure'
const sha256 = (text: string): string => hash('sha256', Buffer.from(text, 'latin1'), 'hex')

/** Returns the output of a fixed-output derivation; undefined for any other derivation. */
export function fixedOutput({
  outputs,
}: NixDerivation): NixDerivation['outputs'][number] | undefined {
  const [output] = outputs
  return outputs.length === 1 && output?.name === 'out' && !['', IMPURE].includes(output.hash)
    ? output
    : undefined
}

/** Computes the derivation's store path. `name` ends with `.drv`. */
export function derivationPath(
  nixStore: NixStoreDirectory,
  name: string,
  derivation: NixDerivation,
  text: string,
): string {
  return textFileNixPath(nixStore, name, {
    sha256: sha256(text),
    references: referencesOf(derivation),
  })
}

/** Returns the sorted references of the `.drv` file: its inputs, but not its outputs. */
export const referencesOf = ({ inputSources, inputDerivations }: NixDerivation): string[] =>
  [...new Set([...inputSources, ...inputDerivations.map(([input]) => input)])].toSorted()

interface KnownHashes {
  get(path: string): string | undefined
  set(path: string, hash: string): unknown
}

/** Hashes and validates derivations. Add each one once, dependencies first. */
export class DerivationHashes {
  /** The hash that represents each derivation in its dependents, by path. */
  readonly #known: KnownHashes
  readonly #verified: ReadonlyMap<string, string>

  /** `verified` has the hashes of derivations that were checked before, which `add` then takes as they are. */
  constructor(known: KnownHashes = new Map(), verified: ReadonlyMap<string, string> = new Map()) {
    this.#known = known
    this.#verified = verified
  }

  /** Adds a derivation. Throws MESH0203 if its path or an output path does not match its contents. */
  add(path: string, derivation: NixDerivation, text: string): void {
    const verified = this.#verified.get(path)
    if (verified !== undefined) return void this.#known.set(path, verified)
    const parsed = parseNixPath(path)
    if (parsed === undefined || !parsed.base.endsWith(SUFFIX))
      throw new MeshError('MESH0203', `${path} is not the path of a derivation in a store`)
    const own = derivationPath(parsed.nixStore, nameOf(parsed.base), derivation, text)
    if (own !== path) throw forged(path, `its text belongs to ${own}`)
    const hashed = this.#withHashes(derivation)
    checkOutputs(path, hashed)
    const fixed = fixedOutput(derivation)
    this.#known.set(
      path,
      fixed === undefined
        ? sha256(printDerivation(hashed))
        : sha256(`fixed:out:${fixed.algorithm}:${fixed.hash}:${fixed.path}`),
    )
  }

  has(path: string): boolean {
    return this.#known.get(path) !== undefined
  }

  /** Returns the hash by which Nix's build results name the outputs of a derivation that was added. */
  outputHashOf(path: string, derivation: NixDerivation): string {
    const fixed = fixedOutput(derivation) && this.#known.get(path)
    return fixed ?? sha256(printDerivation(masked(this.#withHashes(derivation))))
  }

  /** Replaces input derivation paths with their hashes, merging inputs with equal hashes. */
  #withHashes(derivation: NixDerivation): NixDerivation {
    const inputs = new Map<string, Set<string>>()
    for (const [path, outputs] of derivation.inputDerivations) {
      const key = this.#known.get(path)
      if (key === undefined) throw new MeshError('MESH0206', `the derivation ${path} is not known`)
      const names = inputs.get(key) ?? new Set()
      for (const output of outputs) names.add(output)
      inputs.set(key, names)
    }
    return {
      ...derivation,
      inputDerivations: [...inputs].map(([key, names]) => [key, [...names]]),
    }
  }
}

/** Throws MESH0203 if an output path is wrong. The derivation's inputs must already be replaced by hashes. */
function checkOutputs(path: string, derivation: NixDerivation): void {
  const expected = outputsOf(path, derivation)
  // The hash leaves out the variables of the outputs too, so a builder could be given anything in them.
  const claims = [
    ...derivation.outputs.map((one) => [one.name, one.path] as const),
    ...derivation.env,
  ]
  for (const [name, claimed] of claims)
    if ((expected.get(name) ?? claimed) !== claimed)
      throw forged(path, `its output "${name}" would be ${expected.get(name)}`)
}

function outputsOf(path: string, derivation: NixDerivation): Map<string, string> {
  const { nixStore = '/nix/store', base = '' } = parseNixPath(path) ?? {}
  const name = nameOf(base).slice(0, -SUFFIX.length)
  const fixed = fixedOutput(derivation)
  if (fixed !== undefined) {
    const { algorithm, hash: hex } = fixed
    return new Map([['out', fixedOutputPath(nixStore, name, { algorithm, hex })]])
  }
  if (derivation.outputs.some((output) => output.path === ''))
    throw new MeshError(
      'MESH0203',
      'derivations whose outputs have no path yet are not supported',
      {
        where: path,
        hints: [
          isImpure(derivation)
            ? 'remove __impure, and give the output a hash'
            : 'set __contentAddressed = false',
        ],
      },
    )
  const inner = sha256(printDerivation(masked(derivation)))
  return new Map(
    derivation.outputs.map(({ name: output }) => [
      output,
      outputPath(nixStore, name, { output, sha256: inner }),
    ]),
  )
}

/** Blanks the derivation's output paths, which cannot be part of the hash that determines them. */
function masked(derivation: NixDerivation): NixDerivation {
  const names = new Set(derivation.outputs.map(({ name }) => name))
  return {
    ...derivation,
    outputs: derivation.outputs.map((output) => ({ ...output, path: '' })),
    env: derivation.env.map(([name, value]) => [name, names.has(name) ? '' : value]),
  }
}

const forged = (path: string, why: string): MeshError =>
  new MeshError('MESH0203', `${path} was changed, or copied without its name: ${why}`)

const isImpure = ({ outputs }: NixDerivation): boolean =>
  outputs.some((output) => output.hash === IMPURE)
