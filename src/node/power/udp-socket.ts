/** UDP sockets whose errors do not end the process. */
import { createSocket, type Socket } from 'node:dgram'
import { once } from 'node:events'

/**
 * Binds a UDP socket, or throws the bind(2) error. Later errors such as "port unreachable" affect only one datagram,
 * and are ignored unless the caller adds a listener.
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
