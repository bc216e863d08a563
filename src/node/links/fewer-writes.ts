/**
 * Makes libp2p write less often. It gives the socket each part of an encrypted frame by itself, and answers each frame
 * of a stream with the size of its window: a message of a few hundred bytes costs both ends six packets otherwise.
 */
import type { MessageStream, Stream } from '@libp2p/interface'

/** A stream sends a window update only after it has read this many bytes: after some messages, and each piece of a blob. */
const UNTOLD_BYTES_MAX = 32 * 1024
/** Nothing is gathered behind so much. */
const LARGE_BYTES = 16 * 1024
/** `StreamState.Established` of yamux. */
const ESTABLISHED = 3

interface TcpConnection extends MessageStream {
  readonly socket: { cork(): void; uncork(): void }
  sendData(data: { readonly byteLength: number }): unknown
}

function isTcp(connection: MessageStream): connection is TcpConnection {
  return 'socket' in connection && 'sendData' in connection
}

/** Messages that are sent on the connection in one tick leave in one write, up to the next large one. */
export function gatherWrites(connection: MessageStream): void {
  if (!isTcp(connection)) return
  const { socket } = connection
  const sendData = connection.sendData.bind(connection)
  let isCorked = false
  const flush = (): void => {
    if (!isCorked) return
    isCorked = false
    socket.uncork()
  }
  connection.sendData = (data) => {
    if (!isCorked) {
      isCorked = true
      socket.cork()
      process.nextTick(flush)
    }
    const sent = sendData(data)
    if (data.byteLength >= LARGE_BYTES) flush()
    return sent
  }
}

interface YamuxStream extends Stream {
  readonly state: number
  readonly recvWindow: number
  readonly recvWindowCapacity: number
  sendWindowUpdate(): void
}

function isYamux(stream: Stream): stream is YamuxStream {
  return 'sendWindowUpdate' in stream && 'recvWindowCapacity' in stream
}

/** Its window is at least 256 KiB, so that the other end never waits for what is not told yet. */
export function tellWindowSeldom(stream: Stream): void {
  if (!isYamux(stream)) return
  const tell = stream.sendWindowUpdate.bind(stream)
  stream.sendWindowUpdate = () => {
    const untoldBytes = stream.recvWindow - stream.recvWindowCapacity
    if (stream.state !== ESTABLISHED || untoldBytes >= UNTOLD_BYTES_MAX) tell()
  }
}
