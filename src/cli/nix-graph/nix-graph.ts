/** Converts derivations in a local Nix or Guix store to a mesh graph. */
import {
  planDerivationGraph,
  summaryOf,
  type DerivationSummary,
  type GraphPlanDeps,
  type PlannedBuilds,
} from '../../nix/graphs/derivation-graph.ts'
import { parseDerivation, type NixDerivation } from '../../nix/derivations/derivation-text.ts'
import { refusalOf } from '../../nix/derivations/refusals.ts'
import {
  inputNameOfPath,
  NIX_BUILD_TIME_LIMITS,
  toMeshDerivation,
} from '../../nix/graphs/mesh-derivation.ts'
import { proveDerivations, type ProofDeps } from '../../nix/graphs/prove-derivations.ts'
import type { Graph, InputRef } from '../../wire/jobs/derivation.ts'
import { EMPTY_DIGEST } from '../../wire/core/digest.ts'
import { sharedAmong, type EarlyUpload } from '../../client/upload/early-upload.ts'
import type { Upload } from '../../client/upload/upload.ts'
import type { LocalNixStoreReader } from './local-nix-store-reader.ts'
import { LocalSources } from './local-sources.ts'
import type { LocalNixStore } from './local-nix-store.ts'
import { readDerivations, readDrvFile, type DrvFileLocation } from './read-derivations.ts'

export interface DrvGraphDeps extends Omit<GraphPlanDeps, 'read' | 'refusals' | 'inputsFor'> {
  readonly upload: Upload
  readonly early?: EarlyUpload | undefined
  readonly nixStore: LocalNixStore
  readonly reader: LocalNixStoreReader
  /** Is called often, with the state of the work. */
  readonly report?: (textOf: () => string) => void
  /** Absent if the graph is not submitted. */
  readonly prover?: Omit<ProofDeps, 'textOf'> | undefined
}

/** Like `planDerivationGraph`. Throws the errors of `readDerivations`, and those of `LocalSources`. */
export async function graphFromDrvFiles(
  deps: DrvGraphDeps,
  files: readonly DrvFileLocation[],
  wanted: ReadonlyMap<string, string>,
): Promise<Graph> {
  const copies = new Map(files.map(({ path, copy }) => [path, copy]))
  const root = files[0]?.root ?? ''
  const known = new Map<string, DerivationSummary>()
  const refusals = new Map<string, Error>()
  for (const [path, derivation] of readDerivations(files, deps.onRefused)) {
    const refusal = deps.onRefused && refusalOf(derivation, path)
    if (refusal !== undefined) refusals.set(path, refusal)
    known.set(path, summaryOf(derivation))
    deps.report?.(() => `read ${known.size} derivations`)
  }
  const objects = new LocalSources(
    { nixStore: deps.nixStore, reader: deps.reader, root },
    known.values().flatMap(({ sources }) => sources),
  )
  const fileOf = (path: string): string => copies.get(path) ?? root + path
  const textOf = (path: string): string => readDrvFile(fileOf(path))
  const read = (path: string): NixDerivation => parseDerivation(textOf(path), fileOf(path))
  const { upload, early } = deps
  let shared: ReadonlySet<string> = new Set()
  let jobCount = 0
  const graph = await planDerivationGraph(
    {
      ...deps,
      read,
      refusals,
      onPlanned(toBuild) {
        deps.onPlanned?.(toBuild)
        if (early !== undefined) shared = expectFirstBuilds(early, { toBuild, known, read })
      },
      async inputsFor(sources) {
        const inputs: Record<string, InputRef> = {}
        jobCount += 1
        deps.report?.(() => `read the sources of ${jobCount} builds`)
        for (const source of sources) {
          upload.onAdded = shared.has(source) ? early?.add : undefined
          inputs[inputNameOfPath(source)] = { kind: 'entry', entry: await objects.closure(source) }
        }
        upload.onAdded = undefined
        return inputs
      },
    },
    known,
    wanted,
  )
  if (deps.prover !== undefined) await proveDerivations({ ...deps.prover, textOf }, known, graph)
  return graph
}

/** Describes the builds that wait for no other to `early`, and returns the sources that they share. */
function expectFirstBuilds(
  early: EarlyUpload,
  {
    toBuild,
    known,
    read,
  }: {
    readonly toBuild: PlannedBuilds
    readonly known: ReadonlyMap<string, DerivationSummary>
    readonly read: (path: string) => NixDerivation
  },
): ReadonlySet<string> {
  const first = [...known].filter(
    ([path, { inputs }]) => toBuild.has(path) && !inputs.some(([input]) => toBuild.has(input)),
  )
  const found = sharedAmong(first, ([, { sources }]) => sources)
  if (found === undefined) return new Set()
  const [where] = found.sample
  const recipe = { kind: 'file', digest: EMPTY_DIGEST, size: 0, executable: false } as const
  const given = { name: 'sample', recipe, inputs: {}, run: NIX_BUILD_TIME_LIMITS, where }
  early.expect(first.length, toMeshDerivation(read(where), given))
  return found.shared
}
