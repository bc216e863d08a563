/** Makes sure that no job of an accepted request runs without a field that it requires. Pure. */
import { MeshError } from '../../base/errors.ts'
import { findDroppedNeed, guardExtensions } from '../../wire/released/disguises.ts'
import { upgradeHint } from '../../wire/released/submission-signature.ts'
import type { RequestWire } from '../../wire/work/journal-records.ts'

/** Adds the guards that a client of the API may have left out. Throws MESH0210 if a guarded field was dropped on the way. */
export function withGuardedFields(request: RequestWire): RequestWire {
  const { graph } = request
  for (const derivation of graph.derivations) {
    const need = findDroppedNeed(derivation)
    if (need === undefined) continue
    throw new MeshError(
      'MESH0210',
      `${derivation.name} needs ${need}, and has passed through a node whose version has none`,
      { hints: [upgradeHint(request)] },
    )
  }
  if (graph.derivations.every(({ extensions }) => extensions === undefined)) return request
  return { ...request, graph: { ...graph, derivations: graph.derivations.map(guardExtensions) } }
}
