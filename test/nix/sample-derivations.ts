/** Small derivations with the paths that Nix would give them, and their jobs. */
import { derivationPath } from '../../src/nix/derivation-hash.ts'
import { printDerivation, type NixDerivation } from '../../src/nix/derivation-text.ts'
import {
  drvTextForWorker,
  nameOfDerivation,
  NIX_BUILD_TIME_LIMITS,
  toMeshDerivation,
} from '../../src/nix/mesh-derivation.ts'
import { fixedOutputPath, outputPath } from '../../src/nix/store-path.ts'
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
  readonly fixed?: { readonly algorithm: string; readonly hex: string }
  /** These replace the true output path, and its variable. */
  readonly forged?: { readonly path?: string; readonly variable?: string }
}

export function drvOf(name: string, options: DrvOptions = {}): Drv {
  const { inputs = [], sources = [], env = {}, fixed, forged = {} } = options
  const { algorithm = '', hex = '' } = fixed ?? {}
  const written = (key: 'path' | 'hash', path: string, variable = path): NixDerivation => ({
    outputs: [{ name: 'out', path, algorithm, hash: hex }],
    inputDerivations: inputs.map((one) => [one[key], ['out']]),
    inputSources: sources.toSorted(),
    system: 'x86_64-linux',
    builder: '/bin/sh',
    args: [],
    env: Object.entries({ ...env, name, out: variable }),
  })
  const own = fixed
    ? fixedOutputPath(STORE, name, fixed)
    : outputPath(STORE, name, {
        output: 'out',
        sha256: sha256(printDerivation(written('hash', ''))),
      })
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
