/** An abort signal for an HTTP route that fires when the client disconnects. */
import type { ServerResponse } from 'node:http'
import { MeshError } from '../../base/errors.ts'

/** Returns a signal that aborts with MESH0304 (a client error) on disconnect, even if that has already happened. */
export function abortOnDisconnect(response: ServerResponse): AbortSignal {
  const controller = new AbortController()
  const abort = (): void => controller.abort(new MeshError('MESH0304', 'the client left'))
  if (response.destroyed) abort()
  else response.once('close', abort)
  return controller.signal
}
