/**
 * Distinguishes mesh members from other TLS clients by their ClientHello (RFC 8446, 4.1.2), since they expect different
 * certificates on one port. Members of all versions send no SNI, and offer only TLS 1.3 and HTTP/1.1. Missing SNI is
 * not enough: other clients also omit it when connecting to an IP address.
 */

const RECORD_HEAD_BYTES = 5
const EXTENSION = { serverName: 0, alpn: 16, versions: 43 } as const
const ONLY_TLS_1_3 = '\x02\x03\x04'
const ONLY_HTTP_1_1 = '\x00\x09\x08http/1.1'

/** Returns whether the bytes include the connection's whole first TLS record (at most 64 KiB). */
export const hasFirstTlsRecord = (bytes: Buffer): boolean =>
  bytes.byteLength >= RECORD_HEAD_BYTES &&
  bytes.byteLength >= RECORD_HEAD_BYTES + bytes.readUInt16BE(3)

function extensionsOf(bytes: Buffer): Map<number, string> {
  const extensions = new Map<number, string>()
  try {
    // Skip the message type and length, the legacy version and the random bytes.
    let at = RECORD_HEAD_BYTES + 4 + 2 + 32
    // Skip the length-prefixed session id, cipher suites and compression methods.
    for (const lengthBytes of [1, 2, 1]) at += lengthBytes + bytes.readUIntBE(at, lengthBytes)
    const end = at + 2 + bytes.readUInt16BE(at)
    for (at += 2; at < end;) {
      const next = at + 4 + bytes.readUInt16BE(at + 2)
      extensions.set(bytes.readUInt16BE(at), bytes.toString('latin1', at + 4, next))
      at = next
    }
  } catch (error) {
    if (error instanceof RangeError) return new Map()
    throw error
  }
  return extensions
}

/** Returns the ALPN protocol of a client that offers only one. */
export const alpnProtocolOf = (bytes: Buffer): string =>
  extensionsOf(bytes).get(EXTENSION.alpn)?.slice(3) ?? ''

export function isMemberHello(bytes: Buffer): boolean {
  const extensions = extensionsOf(bytes)
  return (
    !extensions.has(EXTENSION.serverName) &&
    extensions.get(EXTENSION.versions) === ONLY_TLS_1_3 &&
    extensions.get(EXTENSION.alpn) === ONLY_HTTP_1_1
  )
}
