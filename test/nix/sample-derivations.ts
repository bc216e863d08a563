/** Small derivations with the paths that Nix would give them, and their jobs. */
import { derivationPath } from '../../src/nix/derivations/derivation-hash.ts'
import { printDerivation, type NixDerivation } from '../../src/nix/derivations/derivation-text.ts'
import {
  drvTextForWorker,
  nameOfDerivation,
  NIX_BUILD_TIME_LIMITS,
  toMeshDerivation,
} from '../../src/nix/graphs/mesh-derivation.ts'
import { fixedOutputPath, outputPath } from '../../src/nix/encoding/store-path.ts'
import { refOfBytes, sha256 } from '../../src/wire/core/digest.ts'
import type { Entry } from '../../src/wire/core/tree.ts'
import type { Derivation, InputRef } from '../../src/wire/jobs/derivation.ts'

const STORE = '/nix/store'

export interface Drv {
  readonly path: string
  readonly text: string
  readonly derivation: NixDerivation
  readonly out: string
  /** What stands for it in the hashes of its dependents. */
  readonly hash: string
  /** The paths of its inputs. */
  readonly seen: readonly string[]
  readonly recipe: Extract<Entry, { kind: 'file' }>
}

interface DrvOptions {
  readonly inputs?: readonly Drv[]
  readonly sources?: readonly string[]
  readonly env?: Readonly<Record<string, string>>
  /** The names of further outputs, sorted, and before `out`. */
  readonly others?: readonly string[]
  readonly fixed?: { readonly algorithm: string; readonly hex: string }
  /** These replace the true output path, and its variable. */
  readonly forged?: { readonly path?: string; readonly variable?: string }
}

export function drvOf(name: string, options: DrvOptions = {}): Drv {
  const { inputs = [], sources = [], env = {}, others = [], fixed, forged = {} } = options
  const { algorithm = '', hex = '' } = fixed ?? {}
  /** The output paths are empty in the text from whose hash they follow. */
  let otherPaths = others.map((output): [string, string] => [output, ''])
  const written = (key: 'path' | 'hash', path: string, variable = path): NixDerivation => ({
    outputs: [...otherPaths, ['out', path] as const].map(([output, own]) => ({
      name: output,
      path: own,
      algorithm,
      hash: hex,
    })),
    inputDerivations: inputs.map((one) => [one[key], ['out']]),
    inputSources: sources.toSorted(),
    system: 'x86_64-linux',
    builder: '/bin/sh',
    args: [],
    env: Object.entries({ ...env, ...Object.fromEntries(otherPaths), name, out: variable }),
  })
  const masked = sha256(printDerivation(written('hash', '')))
  const pathOf = (output: string): string => outputPath(STORE, name, { output, sha256: masked })
  otherPaths = others.map((output) => [output, pathOf(output)])
  const own = fixed ? fixedOutputPath(STORE, name, fixed) : pathOf('out')
  const out = forged.path ?? own
  const derivation = written('path', out, forged.variable)
  const text = printDerivation(derivation)
  const seen = [...sources, ...inputs.map((one) => one.out)]
  return {
    text,
    derivation,
    out,
    seen,
    path: derivationPath(STORE, `${name}.drv`, derivation, text),
    hash: sha256(
      fixed ? `fixed:out:${algorithm}:${hex}:${out}` : printDerivation(written('hash', out)),
    ),
    recipe: { kind: 'file', ...refOfBytes(drvTextForWorker(derivation, seen)), executable: false },
  }
}

export const jobOf = (
  { path, derivation, recipe }: Drv,
  inputs: Readonly<Record<string, InputRef>> = {},
): Derivation =>
  toMeshDerivation(derivation, {
    name: nameOfDerivation(path),
    recipe,
    inputs,
    run: NIX_BUILD_TIME_LIMITS,
    where: path,
  })
