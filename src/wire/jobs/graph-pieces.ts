/**
 * Graphs that are too large for one message (ADR 54). The first piece has no derivations and announces the size. Each
 * later piece has the next derivations in dependency order. The request starts when the last has arrived.
 */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { RequestId } from '../core/names.ts'

/** Maximum number of derivations in a request. */
export const GRAPH_DERIVATIONS_MAX = 250_000

export const GraphPiece = z.object({
  /** The request's id, which is that of its first piece. */
  of: RequestId,
  /** Number of derivations in the earlier pieces. */
  from: z.int().min(0).max(GRAPH_DERIVATIONS_MAX),
  total: z.int().min(1).max(GRAPH_DERIVATIONS_MAX),
  /** The whole graph's estimated memory in units of 4 KiB, so that a root without room refuses the first piece. */
  weight: z.int().min(0),
})
export type GraphPiece = z.infer<typeof GraphPiece>

/** Builds the error for exceeding GRAPH_DERIVATIONS_MAX. Omit `count` if counting stopped at the limit. */
export function tooManyDerivations(what: string, count?: number): MeshError {
  const observed = count ?? `more than ${GRAPH_DERIVATIONS_MAX}`
  return new MeshError(
    'MESH0210',
    `${what} has ${observed} derivations, the limit is ${GRAPH_DERIVATIONS_MAX}`,
    {
      hints: [
        'split it into several requests: a later one takes the outputs of an earlier one by their CIDs',
      ],
    },
  )
}
