/**
 * A minimal self-signed X.509 certificate in DER (RFC 5280): version 1, one name, a P-256 key. Peers do not validate
 * its contents; they compare its hash with the hash in the node's signed record.
 */
import { sign, type KeyObject } from 'node:crypto'

/** Identifier octets of ASN.1 (X.690). */
const TAG = {
  integer: 0x02,
  bitString: 0x03,
  oid: 0x06,
  utf8: 0x0c,
  utcTime: 0x17,
  generalizedTime: 0x18,
  sequence: 0x30,
  set: 0x31,
} as const
const ECDSA_WITH_SHA256 = element(
  TAG.sequence,
  element(TAG.oid, Buffer.from('2a8648ce3d040302', 'hex')),
)
const COMMON_NAME = element(TAG.oid, Buffer.from('550403', 'hex'))
/** The first year that RFC 5280 encodes with four digits instead of two. */
const FOUR_DIGIT_YEAR = 2050

export function createSelfSignedCertificate(
  keys: { readonly privateKey: KeyObject; readonly publicKey: KeyObject },
  says: {
    /** The certificate's common name, at most 64 characters. */
    readonly name: string
    /** The certificate's serial number, 1 to 19 bytes. */
    readonly serial: Uint8Array
    readonly notBeforeWallMs: number
    readonly notAfterWallMs: number
  },
): Buffer {
  const name = element(
    TAG.sequence,
    element(TAG.set, element(TAG.sequence, COMMON_NAME, element(TAG.utf8, Buffer.from(says.name)))),
  )
  const body = element(
    TAG.sequence,
    // A leading 1 byte keeps the serial number positive and its encoding minimal.
    element(TAG.integer, Buffer.of(1), says.serial),
    ECDSA_WITH_SHA256,
    name,
    element(TAG.sequence, time(says.notBeforeWallMs), time(says.notAfterWallMs)),
    name,
    keys.publicKey.export({ format: 'der', type: 'spki' }),
  )
  const signature = sign('sha256', body, { key: keys.privateKey, dsaEncoding: 'der' })
  return element(TAG.sequence, body, ECDSA_WITH_SHA256, bitString(signature))
}

function bitString(bytes: Uint8Array): Buffer {
  return element(TAG.bitString, Buffer.of(0), bytes)
}

function time(wallMs: number): Buffer {
  // Format the time like 20261122181500Z.
  const text = `${new Date(wallMs).toISOString().slice(0, 19).replaceAll(/[-T:]/g, '')}Z`
  return Number(text.slice(0, 4)) < FOUR_DIGIT_YEAR
    ? element(TAG.utcTime, Buffer.from(text.slice(2)))
    : element(TAG.generalizedTime, Buffer.from(text))
}

function element(tag: number, ...contents: readonly Uint8Array[]): Buffer {
  const content = Buffer.concat(contents)
  const { length } = content
  const head =
    length < 0x80 ? [length] : length < 0x100 ? [0x81, length] : [0x82, length >> 8, length & 0xff]
  return Buffer.concat([Buffer.from([tag, ...head]), content])
}
