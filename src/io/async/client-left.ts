/** An abort signal for an HTTP route that fires when the client disconnects. */
import type { ServerResponse } from 'node:http'
import { MeshError } from '../../base/errors.ts'

/** Aborts with MESH0304, which is no fault of this node. The client may have left before the route was called. */
export function whenClientLeaves(response: ServerResponse): AbortSignal {
  const controller = new AbortController()
  const abort = (): void => controller.abort(new MeshError('MESH0304', 'the client left'))
  if (response.destroyed) abort()
  else response.once('close', abort)
  return controller.signal
}
