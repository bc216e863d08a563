/**
 * Two wrappers of a connection that make a small message one packet. Without them libp2p writes it in two to five
 * pieces, and the receiver answers with a window update in two more. Each piece is a system call and may wake the peer.
 */
import type { MessageStream, StreamMuxerFactory } from '@libp2p/interface'

/** Maximum size of a coalesced write. Above it, copying costs more than separate writes. */
const JOINED_BYTES_MAX = 16 * 1024

/** The header of a yamux frame: version, type, u16 flags, u32 stream, u32 length. */
const HEADER_BYTES = 12
const WINDOW_UPDATE = 1
/** Maximum deferred window update. Far below the minimum window of 256 KiB, so senders never stall. */
const HELD_BYTES_MAX = 32 * 1024
/** Number of streams with deferred updates at which all are flushed, so that closed streams do not accumulate. */
const HELD_STREAMS_MAX = 64

/** Returns a proxy of the connection that overrides only `send`. */
function withSend(connection: MessageStream, send: MessageStream['send']): MessageStream {
  return new Proxy(connection, {
    get(target, key) {
      if (key === 'send') return send
      const value: unknown = Reflect.get(target, key)
      // Do not bind own function properties such as `log`: binding would drop their properties.
      return typeof value === 'function' && !Object.hasOwn(target, key) ? value.bind(target) : value
    },
  })
}

/** Wraps the raw connection (below encryption) to write the pieces of a small message together. */
export function withCoalescedWrites(connection: MessageStream): MessageStream {
  return withSend(connection, (data) =>
    connection.send(data.byteLength > JOINED_BYTES_MAX ? data : data.subarray()),
  )
}

/** A yamux muxer whose small window updates are added up, and sent when they are worth a packet. */
export function withFewerWindowUpdates(muxer: StreamMuxerFactory): StreamMuxerFactory {
  return {
    protocol: muxer.protocol,
    createStreamMuxer(connection) {
      /** Deferred window bytes, by stream ID. */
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
        // Never defer frames with flags, which open and close streams.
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
