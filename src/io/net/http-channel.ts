/** A frame channel as one HTTP POST whose two bodies stay open. TCP keep-alives notice a peer that is gone. */
import {
  request as httpRequest,
  type IncomingMessage,
  type OutgoingHttpHeaders,
  type RequestOptions,
  type ServerResponse,
} from 'node:http'
import type { FrameChannel } from '../../wire/codec/frame-channel.ts'
import { streamChannel, type ChannelOptions } from './stream-channel.ts'

const KEEP_ALIVE_MS = 30_000
const HEADERS = { 'content-type': 'application/octet-stream', 'cache-control': 'no-store' }

/** Throws what `errorOf` makes of a refusal. An open channel does not keep the process alive. */
export async function openHttpChannel(
  target: Omit<RequestOptions, 'headers'> & { readonly headers: OutgoingHttpHeaders },
  options: ChannelOptions,
  errorOf: (refusal: IncomingMessage) => Promise<Error>,
): Promise<FrameChannel> {
  const request = httpRequest({
    ...target,
    method: 'POST',
    headers: { ...target.headers, ...HEADERS },
  })
  const response = await new Promise<IncomingMessage>((resolve, reject) => {
    request.once('response', resolve).on('error', reject).flushHeaders()
  })
  if (response.statusCode !== 200) throw await errorOf(response).finally(() => request.destroy())
  response.socket.setKeepAlive(true, KEEP_ALIVE_MS).unref()
  return streamChannel(response, request, options)
}

export function acceptHttpChannel(response: ServerResponse, options: ChannelOptions): FrameChannel {
  response.socket?.setKeepAlive(true, KEEP_ALIVE_MS)
  // With a listener, the server leaves an idle connection open.
  response.on('timeout', () => undefined)
  response.writeHead(200, HEADERS).flushHeaders()
  return streamChannel(response.req, response, options)
}
