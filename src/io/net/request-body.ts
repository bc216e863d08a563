/** Streams the body of an HTTP request that the server may answer before it has read all of it. */
import type { ClientRequest } from 'node:http'
import { pipeline } from 'node:stream/promises'

/**
 * Sends the body. After an early response has been read, closes the connection and the body, and rejects with
 * ERR_STREAM_PREMATURE_CLOSE. Node emits no `drain` once a response is complete, so the request would otherwise keep
 * its place in the agent's pool until the server closes the connection.
 */
export function sendRequestBody(
  request: ClientRequest,
  body: AsyncIterable<Uint8Array>,
): Promise<void> {
  request.once('response', (response) =>
    response.once('close', () => {
      if (!request.writableFinished) request.destroy()
    }),
  )
  return pipeline(body, request)
}
