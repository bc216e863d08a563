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
import { LocalNixStoreReader } from './local-objects.ts'
import { readDerivations, readDrvFile, type DrvFileLocation } from './read-derivations.ts'

export interface DrvGraphDeps extends Omit<GraphPlanDeps, 'read' | 'inputsFor'> {
  readonly upload: Upload
}

/** Like `planDerivationGraph`. Throws the errors of `readDerivations`, and MESH0205 for missing sources. */
export async function graphFromDrvFiles(
  deps: DrvGraphDeps,
  files: readonly DrvFileLocation[],
  wanted: ReadonlyMap<string, string>,
): Promise<Graph> {
  const copies = new Map(files.map(({ path, copy }) => [path, copy]))
  const root = files[0]?.root ?? ''
  const known = new Map<string, DerivationSummary>()
  for (const [path, derivation] of readDerivations(files)) known.set(path, summaryOf(derivation))
  const objects = new LocalNixStoreReader(deps.upload)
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
            entry: await objects.closure(root, source),
          }
        return inputs
      },
    },
    known,
    wanted,
  )
}
