/** UDP sockets whose errors do not end the process. */
import { createSocket, type Socket } from 'node:dgram'
import { once } from 'node:events'

/**
 * Throws what bind(2) says. Later errors, such as "port unreachable" from a peer that is gone, concern one datagram and
 * leave the socket usable: they are dropped unless the caller listens for them too.
 */
export async function bindUdp(options: {
  readonly address?: string
  readonly port: number
  readonly isShared?: boolean
}): Promise<Socket> {
  const socket = createSocket({ type: 'udp4', reuseAddr: options.isShared === true })
  socket.on('error', () => undefined)
  try {
    socket.bind(options.port, options.address)
    await once(socket, 'listening')
    return socket
  } catch (error) {
    socket.close()
    throw error
  }
}
