/**
 * Two wrappers of a connection that make a small message one packet. Without them libp2p writes it in two to five
 * pieces, and the receiver answers with a window update in two more. Each piece is a system call and may wake the peer.
 */
import type { MessageStream, StreamMuxerFactory } from '@libp2p/interface'

/** A larger message costs more to copy than its pieces cost to write. */
const JOINED_BYTES_MAX = 16 * 1024

/** The header of a yamux frame: version, type, u16 flags, u32 stream, u32 length. */
const HEADER_BYTES = 12
const WINDOW_UPDATE = 1
/** A stream's window is at least 256 KiB, so a sender never waits for an update that is held back. */
const HELD_BYTES_MAX = 32 * 1024
/** Streams with a held update. At this number all updates are sent, so those of closed streams do not pile up. */
const HELD_STREAMS_MAX = 64

/** The connection with another `send`. All else is done by the connection itself. */
function withSend(connection: MessageStream, send: MessageStream['send']): MessageStream {
  return new Proxy(connection, {
    get(target, key) {
      if (key === 'send') return send
      const value: unknown = Reflect.get(target, key)
      // An own function, such as `log`, is no method and has properties.
      return typeof value === 'function' && !Object.hasOwn(target, key) ? value.bind(target) : value
    },
  })
}

/** For the connection below the encryption: the pieces of a small message are written together. */
export function withJoinedWrites(connection: MessageStream): MessageStream {
  return withSend(connection, (data) =>
    connection.send(data.byteLength > JOINED_BYTES_MAX ? data : data.subarray()),
  )
}

/** A yamux muxer whose small window updates are added up, and sent when they are worth a packet. */
export function withFewerWindowUpdates(muxer: StreamMuxerFactory): StreamMuxerFactory {
  return {
    protocol: muxer.protocol,
    createStreamMuxer(connection) {
      /** Bytes by stream. */
      const held = new Map<number, number>()
      const release = (stream: number, bytes: number): void => {
        const frame = Buffer.alloc(HEADER_BYTES)
        frame.writeUInt8(WINDOW_UPDATE, 1)
        frame.writeUInt32BE(stream, 4)
        frame.writeUInt32BE(bytes, 8)
        held.delete(stream)
        connection.send(frame)
      }
      const send: MessageStream['send'] = (data) => {
        if (!(data instanceof Uint8Array) || data.byteLength !== HEADER_BYTES)
          return connection.send(data)
        const header = new DataView(data.buffer, data.byteOffset, HEADER_BYTES)
        // Flags open and close streams.
        if (header.getUint8(1) !== WINDOW_UPDATE || header.getUint16(2) !== 0)
          return connection.send(data)
        const stream = header.getUint32(4)
        const bytes = (held.get(stream) ?? 0) + header.getUint32(8)
        if (bytes >= HELD_BYTES_MAX) release(stream, bytes)
        else held.set(stream, bytes)
        if (held.size >= HELD_STREAMS_MAX) for (const each of held) release(...each)
        return !connection.writableNeedsDrain
      }
      return muxer.createStreamMuxer(withSend(connection, send))
    },
  }
}
