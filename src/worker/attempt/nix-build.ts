/**
 * Builds Nix and Guix derivations as their daemons would, without either being installed.
 *
 * The action has the derivation as one file, and each input as a closure. The builder sees the objects of all closures
 * in the store directory, and creates its outputs beside them.
 */
import { basename } from 'node:path'
import { MeshError } from '../../base/errors.ts'
import { Attributes } from '../../nix/derivations/attributes.ts'
import { builderInvocationOf } from '../../nix/builds/builder-files.ts'
import {
  closureOf,
  mergeClosures,
  METADATA_FILE_BYTES_MAX,
  type Closure,
} from '../../nix/archives/closure.ts'
import { fixedOutput } from '../../nix/derivations/derivation-hash.ts'
import { downloadOptionsIn, type DownloadOptions } from '../../nix/derivations/download-options.ts'
import { parseDerivation, type NixDerivation } from '../../nix/derivations/derivation-text.ts'
import { parseNarInfoList, type NarInfo } from '../../nix/caches/narinfo.ts'
import {
  isDerivation,
  parseNixPath,
  type NixStoreDirectory,
} from '../../nix/encoding/store-path.ts'
import type { Action } from '../../wire/jobs/action.ts'
import {
  CHECKOUT_INPUT_NAME,
  NIX_STORE_BUILDER,
  NARINFO_INPUT_NAME,
  DRV_INPUT_NAME,
} from '../../wire/jobs/derivation.ts'
import type { BuildSpec } from '../executor/executor.ts'
import type { ClosureCache } from './closure-cache.ts'
import type { ImpureSettings } from './impure-settings.ts'
import { secretVariablesOf } from './download-secrets.ts'
import type { ReferenceGraphInputs } from '../../nix/builds/reference-graph.ts'
import type { Entry } from '../../wire/core/tree.ts'

/** The feature by which an operator lets all Nix and Guix builds of a worker create user namespaces (ADR 16). */
const NAMESPACES_FEATURE = 'nix-namespaces'

export interface NixBuild extends ReferenceGraphInputs {
  readonly kind: 'build'
  readonly derivation: NixDerivation
  readonly nixStore: NixStoreDirectory
  /** The closures of those outputs that existed before this build. */
  readonly existing: Closure
  /** The files that another job has checked out for `builtin:git-download`. */
  readonly checkout: Entry | undefined
  /** Empty unless the output is fixed. */
  readonly download: DownloadOptions
}

/** A job that fetches existing store objects instead of building them. */
export interface NixFetchJob {
  readonly kind: 'fetch'
  readonly infos: readonly NarInfo[]
  readonly inputs: Closure
}

/**
 * Parses a Nix or Guix action whose inputs are in the local store; returns undefined for other actions. Throws
 * MESH0210, or MESH0405 for contradictory inputs.
 */
export async function parseNixAction(
  closures: ClosureCache,
  { argv, inputs, env }: Action,
): Promise<NixBuild | NixFetchJob | undefined> {
  if (argv[0] !== NIX_STORE_BUILDER) return undefined
  let derivation: NixDerivation | undefined
  let infos: readonly NarInfo[] | undefined
  let checkout: Entry | undefined
  const taken: Closure[] = []
  for (const [path, entry] of inputs)
    if (basename(path) === CHECKOUT_INPUT_NAME) checkout = entry
    else if (entry.kind === 'dir') {
      taken.push(await closures.read(entry))
    } else if (entry.kind === 'file') {
      const text = Buffer.from(await closures.whole(entry, METADATA_FILE_BYTES_MAX)).toString(
        'latin1',
      )
      if (basename(path) === DRV_INPUT_NAME) derivation = parseDerivation(text, DRV_INPUT_NAME)
      if (basename(path) === NARINFO_INPUT_NAME) infos = parseNarInfoList(text)
    }
  const known = mergeClosures(taken)
  if (infos !== undefined) return { kind: 'fetch', infos, inputs: known }
  const nixStore = parseNixPath(derivation?.outputs[0]?.path ?? '')?.nixStore
  if (derivation === undefined || nixStore === undefined)
    throw new MeshError(
      'MESH0210',
      `${NIX_STORE_BUILDER} has no derivation in its input ${DRV_INPUT_NAME}`,
    )
  // If the derivation lists input sources, the builder sees only their closure.
  const { inputSources: seen } = derivation
  const objects = seen.length === 0 ? known : closureOf(known, seen)
  return {
    kind: 'build',
    derivation,
    nixStore,
    existing: closureOf(
      known,
      derivation.outputs.map(({ path }) => path).filter((path) => known.has(path)),
    ),
    checkout,
    download: downloadOptionsIn(fixedOutput(derivation) === undefined ? {} : env),
    inputs: objects,
    outputsOf: exportsGraphs(derivation) ? await outputsIn(closures, objects) : undefined,
  }
}

/** To any other builder, an input whose name ends with `.drv` is an ordinary file. */
const exportsGraphs = (derivation: NixDerivation): boolean =>
  new Attributes(derivation).has('exportReferencesGraph')

/** Returns the output paths of each `.drv` file among `objects`. Few builds have any. */
async function outputsIn(closures: ClosureCache, objects: Closure): Promise<Map<string, string[]>> {
  const outputs = new Map<string, string[]>()
  for (const { path, entry } of objects.values()) {
    if (entry.kind !== 'file' || !isDerivation(path)) continue
    const text = Buffer.from(await closures.whole(entry, METADATA_FILE_BYTES_MAX)).toString(
      'latin1',
    )
    outputs.set(
      path,
      parseDerivation(text, path).outputs.map((output) => output.path),
    )
  }
  return outputs
}

/** Returns the action as its builder sees it: all objects at their store paths, in an otherwise empty root. */
export const actionWithNixPaths = (
  action: Action,
  build: NixBuild | NixFetchJob | undefined,
): Action =>
  build === undefined
    ? action
    : {
        ...action,
        inputs:
          build.kind === 'fetch'
            ? []
            : [...build.inputs.values()].map(({ path, entry }) => [path, entry]),
        image: [],
      }

/** Returns the builder's command for `cores` CPUs. Throws MESH0203 for values that cannot be passed to it. */
export function nixBuilderCommand(
  { derivation, inputs, outputsOf, nixStore, download }: NixBuild,
  cores: number,
  {
    impure,
    features = [],
    credentials,
  }: Pick<BuildSpec, 'credentials'> & {
    readonly impure: ImpureSettings
    readonly features: readonly string[] | undefined
  },
): Pick<BuildSpec, 'argv' | 'env' | 'cwd' | 'store'> {
  const { argv, env, directory, files } = builderInvocationOf(derivation, {
    inputs,
    outputsOf,
    nixStore,
    cores,
    impureEnv: { ...impure.env, ...Object.fromEntries(secretVariablesOf(download, credentials)) },
  })
  return {
    argv,
    env,
    cwd: directory,
    store: {
      directory: nixStore,
      files: Object.fromEntries(files),
      certificates: impure.certificates,
      allowsNamespaces: features.includes(NAMESPACES_FEATURE),
    },
  }
}
