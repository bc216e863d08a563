/** Converts derivations in a local Nix or Guix store to a mesh graph. */
import {
  planDerivationGraph,
  summaryOf,
  type DerivationSummary,
  type GraphPlanDeps,
} from '../../nix/derivation-graph.ts'
import { parseDerivation } from '../../nix/derivation-text.ts'
import { inputNameOfPath } from '../../nix/mesh-derivation.ts'
import type { Graph, InputRef } from '../../wire/jobs/derivation.ts'
import type { Upload } from '../../client/upload/upload.ts'
import type { LocalNixStoreReader } from './local-objects.ts'
import { LocalSources } from './local-sources.ts'
import type { LocalStore } from './local-store.ts'
import { readDerivations, readDrvFile, type DrvFileLocation } from './read-derivations.ts'

export interface DrvGraphDeps extends Omit<GraphPlanDeps, 'read' | 'inputsFor'> {
  readonly upload: Upload
  readonly store: LocalStore
  readonly reader: LocalNixStoreReader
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
  for (const [path, derivation] of readDerivations(files)) known.set(path, summaryOf(derivation))
  const objects = new LocalSources(
    { store: deps.store, reader: deps.reader, root },
    known.values().flatMap(({ sources }) => sources),
  )
  return planDerivationGraph(
    {
      ...deps,
      read(path) {
        const file = copies.get(path) ?? root + path
        return parseDerivation(readDrvFile(file), file)
      },
      async inputsFor(sources) {
        const inputs: Record<string, InputRef> = {}
        for (const source of sources)
          inputs[inputNameOfPath(source)] = {
            kind: 'entry',
            entry: await objects.closure(source),
          }
        return inputs
      },
    },
    known,
    wanted,
  )
}
