/** API views of requests that wait for a coordinator above, and the error for unreachable parents. */
import { withoutAddress } from '../../../base/connect-error-text.ts'
import { EXIT, MeshError } from '../../../base/errors.ts'
import type { RequestView } from '../../../wire/api/api.ts'
import type { RequestWire } from '../../../wire/work/journal-records.ts'
import type { ParentStatus } from '../../links/parents.ts'

/** Maximum number of hints taken from the parents' errors. */
const HINTS_MAX = 4

export function queuedRequestView(
  request: RequestWire,
  { nowWallMs, notice }: { readonly nowWallMs: number; readonly notice: string },
): RequestView {
  return {
    id: request.id,
    name: request.graph.name,
    user: request.user,
    state: 'waiting',
    accepted: 'local',
    owner: '',
    detachable: false,
    submittedAt: new Date(request.submittedAtWall).toISOString(),
    endedAt: null,
    counts: {
      total: request.graph.derivations.length,
      built: 0,
      cached: 0,
      failed: 0,
      cancelled: 0,
      running: 0,
      waiting: request.graph.derivations.length,
    },
    outputs: {},
    bytes: { peer: 0, mirror: 0, local: 0, root: 0 },
    wallMs: Math.max(0, nowWallMs - request.submittedAtWall),
    serialMs: 0,
    ranLocally: 0,
    failures: [],
    exit: 0,
    replicas: null,
    notices: [notice],
  }
}

/** Returns the view of a request that was cancelled before it reached its coordinator. */
export function cancelledRequestView(request: RequestWire, nowWallMs: number): RequestView {
  const view = queuedRequestView(request, { nowWallMs, notice: '' })
  const counts = { ...view.counts, waiting: 0, cancelled: view.counts.total }
  const endedAt = new Date(nowWallMs).toISOString()
  return { ...view, counts, endedAt, state: 'cancelled', exit: EXIT.cancelled, notices: [] }
}

/** Returns a MESH0120 error that lists each parent's address and connection error. */
export function rootUnreachableError(parents: readonly ParentStatus[]): MeshError {
  const tried = parents.map(
    ({ address, error }) =>
      `${address}: ${error === null ? 'being tried' : withoutAddress(error, address)}`,
  )
  const hints = [...new Set(parents.flatMap((parent) => parent.hints))].slice(0, HINTS_MAX)
  return new MeshError('MESH0120', `the root cannot be reached: ${tried.join('; ')}`, {
    hints: [
      ...(hints.length > 0
        ? hints
        : [
            'submitted requests are kept and sent when the root is back; repeat other commands then',
          ]),
      'see more: mesh status',
    ],
  })
}
