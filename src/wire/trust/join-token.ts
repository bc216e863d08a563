/**
 * Join tokens, which a user pastes on a new machine. A token holds the root's key and addresses, and a secret to
 * exchange for a certificate.
 *
 * Format: `meshjoin1_` (for secret scanners), a two-digit length, and the base58 of the canonical bytes and a checksum.
 */
import { hash } from 'node:crypto'
import { base58btc } from 'multiformats/bases/base58'
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { decodeCanonical, encodeObject } from '../codec/cbor.ts'
import { sha256, type Digest } from '../core/digest.ts'
import { text } from '../core/names.ts'
import {
  peerIdOf,
  PUBLIC_KEY_BYTES,
  publicKeyBytes,
  signerOfSeed,
  type Signer,
} from '../core/signature.ts'
import { ROLES, type Role } from './roles.ts'
import { derivedId } from '../../base/random.ts'

const PREFIX = 'meshjoin1_'
const CHECKSUM_BYTES = 4
const SECRET_BYTES = 16
export const TOKEN_ADDRESSES_MAX = 4
/** Input limit, longer than any token. Base58 decoding takes quadratic time. */
const CHARS_MAX = 2048
/** Number of base58 digits in the length field. */
const COUNT_CHARS = 2
const ALPHABET = '123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz'

/** A `RootAddress` is a host, its port for nodes and its HTTPS port for clients; 0 means none. */
const Port = z.int().min(0).max(65_535)
export const RootAddress = z.tuple([text(255), Port, Port])
export type RootAddress = z.infer<typeof RootAddress>

/** Returns the multiaddr of an address, or an empty list if it has no node port. */
export function multiaddrOf([host, port]: RootAddress): string[] {
  if (port === 0) return []
  const kind = host.includes(':') ? 'ip6' : /^[\d.]+$/.test(host) ? 'ip4' : 'dns'
  return [`/${kind}/${host}/tcp/${port}`]
}

/** Returns the HTTPS URL of an address, or an empty list if it has no client port. */
export const httpsUrlOf = ([host, , port]: RootAddress): string[] =>
  port === 0 ? [] : [`https://${host.includes(':') ? `[${host}]` : host}:${port}`]

export interface JoinToken {
  /** The root's peer id, which is verified before the secret is sent. */
  readonly root: string
  /** The join secret, 16 bytes. */
  readonly secret: Uint8Array
  readonly roles: readonly Role[]
  /** Expiry time, rounded down to whole seconds. */
  readonly notAfterWallMs: number
  /** Addresses of the root; at least one. */
  readonly places: readonly RootAddress[]
}

/** A token's encoded form: a tuple, to keep tokens short enough to copy. */
const Packed = z.tuple([
  bytesOf(PUBLIC_KEY_BYTES),
  bytesOf(SECRET_BYTES),
  /** Bit mask of ROLES. */
  z
    .int()
    .min(1)
    .max(2 ** ROLES.length - 1),
  z
    .int()
    .min(0)
    .max(2 ** 40),
  z.array(RootAddress).min(1).max(TOKEN_ADDRESSES_MAX),
])

function bytesOf(length: number) {
  return z.instanceof(Uint8Array).refine((bytes) => bytes.byteLength === length)
}

export function encodeJoinToken(token: JoinToken): string {
  const { root, secret, roles, notAfterWallMs, places } = token
  const body = encodeObject(Packed, [
    publicKeyBytes(root),
    secret,
    ROLES.reduce((bits, role, at) => bits + (roles.includes(role) ? 2 ** at : 0), 0),
    Math.floor(notAfterWallMs / 1000),
    [...places],
  ])
  const letters = base58btc.encode(Buffer.concat([body, checksum(body)])).slice(1)
  const digits = [Math.floor(letters.length / 58), letters.length % 58]
  return `${PREFIX}${digits.map((digit) => ALPHABET[digit]).join('')}${letters}`
}

/** Extracts a token from pasted text, tolerating a surrounding command, quotes and line breaks. Throws MESH0110. */
export function decodeJoinToken(pasted: string): JoinToken {
  if (pasted.length > CHARS_MAX)
    throw damaged(`a join token has at most ${CHARS_MAX} characters, this has ${pasted.length}`)
  const unbroken = pasted
    // Strip email soft line breaks and quote markers, then whitespace, including zero-width characters.
    .replaceAll(/=\r?\n|^[>| \t]+/gm, '')
    .replaceAll(/[\s\u{AD}\u{200B}-\u{200D}\u{2060}\u{FEFF}]/gu, '')
  const start = unbroken.indexOf(PREFIX)
  if (start === -1)
    throw damaged(
      unbroken === ''
        ? 'there is no join token'
        : `a join token begins with ${PREFIX}, this does not`,
    )
  const token = unbroken.slice(start)
  const rest = token.slice(PREFIX.length)
  const [high = -1, low = -1] = Array.from(rest.slice(0, COUNT_CHARS), (digit) =>
    ALPHABET.indexOf(digit),
  )
  const expected = high === -1 || low === -1 ? undefined : high * 58 + low
  // Ignore trailing text, such as a quote or a full stop.
  const letters = rest.slice(COUNT_CHARS, COUNT_CHARS + (expected ?? 0))
  if (expected === undefined || letters.length < expected) {
    const whole = expected === undefined ? '' : ` of ${PREFIX.length + COUNT_CHARS + expected}`
    throw damaged(
      `the join token is incomplete: ${token.length}${whole} characters, checksum wrong`,
    )
  }
  const bytes = decodeLetters(letters)
  const body = bytes?.subarray(0, -CHECKSUM_BYTES)
  if (
    bytes === undefined ||
    body === undefined ||
    !checksum(body).equals(bytes.subarray(-CHECKSUM_BYTES))
  )
    throw damaged(`the join token is damaged: ${token.length} characters, checksum wrong`)
  const [key, secret, bits, untilS, places] = decodeCanonical(Packed, body, 'the join token')
  return {
    root: peerIdOf(key),
    secret,
    roles: ROLES.filter((_, at) => (bits & (2 ** at)) !== 0),
    notAfterWallMs: untilS * 1000,
    places,
  }
}

function decodeLetters(letters: string): Uint8Array | undefined {
  try {
    return base58btc.decode(`z${letters}`)
  } catch {
    return undefined // not valid base58
  }
}

const checksum = (body: Uint8Array): Buffer =>
  Buffer.from(sha256(Buffer.concat([Buffer.from(PREFIX), body])), 'hex').subarray(0, CHECKSUM_BYTES)

function damaged(message: string): MeshError {
  return new MeshError('MESH0110', message, {
    hints: [
      'copy it again, whole',
      'safest: mesh token create --quiet | ssh HOST mesh-node join -',
    ],
  })
}

/** Returns the name of the member that uses a token as MESH_TOKEN, given the digest of the token's secret. */
export const statelessMemberName = (secret: Digest): string => derivedId('ci', secret, 8)

const KEY_CONTEXT = Buffer.from('mesh key of a token v1\0')

/** Returns the seed of that member's key, which follows from the secret, so that the member stores nothing. */
export const statelessSeedOf = (secret: Uint8Array): Uint8Array<ArrayBuffer> =>
  new Uint8Array(hash('sha256', Buffer.concat([KEY_CONTEXT, secret]), 'buffer'))

export const statelessSignerOf = (secret: Uint8Array): Signer =>
  signerOfSeed(statelessSeedOf(secret))
