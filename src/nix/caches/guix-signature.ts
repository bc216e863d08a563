/** Guix signatures: ECDSA over the Ed25519 curve. This differs from EdDSA, and Node does not implement it. */
import { createHash, hash } from 'node:crypto'
import { ed25519 } from '@noble/curves/ed25519.js'

const { Point } = ed25519
const { Fn: scalars } = Point
/** A sha256 hash is three bits longer than the curve's order. */
const EXTRA_BITS = 3n
const SIGNATURE = /^Signature: 1;([^;\n]*);([\w+/]+=*)$/m

const digestOf = (text: string): string => hash('sha256', text, 'hex')
const scalarOf = (hex: string): bigint => scalars.create(BigInt(`0x${hex}`))
const hexOf = (value: bigint): string => {
  const digits = value.toString(16).toUpperCase()
  return digits.length % 2 === 0 ? digits : `0${digits}`
}

/** Signs on behalf of a node, with a key derived from the node's secret `seed`. */
export class GuixSigner {
  readonly #secret: bigint
  readonly #name: string
  /** The public key in the format of `guix archive --authorize`. */
  readonly publicKey: string

  constructor(name: string, seed: Uint8Array) {
    this.#name = name
    const text = createHash('sha512').update('mesh guix key v1\0').update(seed).digest('hex')
    this.#secret = scalarOf(text)
    const point = Point.BASE.multiply(this.#secret).toBytes()
    this.publicKey = `(public-key (ecc (curve Ed25519) (q #${Buffer.from(point).toString('hex').toUpperCase()}#)))`
  }

  /** Returns the `Signature:` line for `text`, which must end with a newline. */
  line(text: string): string {
    const digest = digestOf(text)
    // A deterministic nonce, derived from the secret key and the digest.
    const nonce = scalarOf(createHash('sha512').update(`${this.#secret}\0${digest}`).digest('hex'))
    const r = scalars.create(Point.BASE.multiply(nonce).toAffine().x)
    const s = scalars.mul(
      scalars.inv(nonce),
      scalars.add(BigInt(`0x${digest}`) >> EXTRA_BITS, scalars.mul(r, this.#secret)),
    )
    const signature = `(signature (data (flags rfc6979) (hash sha256 #${digest.toUpperCase()}#)) (sig-val (ecdsa (r #${hexOf(r)}#) (s #${hexOf(s)}#))) ${this.publicKey})`
    return `Signature: 1;${this.#name};${Buffer.from(signature).toString('base64')}`
  }
}

/**
 * Verifies the `Signature:` line and returns the signer's key in hex; undefined if it is missing or invalid. Text after
 * that line is not signed.
 */
export function verifyGuixSignature(text: string): string | undefined {
  const [line, , encoded = ''] = SIGNATURE.exec(text) ?? []
  if (line === undefined) return undefined
  const signature = Buffer.from(encoded, 'base64').toString('latin1')
  const field = (name: string): string =>
    new RegExp(String.raw`\(${name}\s+#([0-9A-Fa-f]+)#\s*\)`).exec(signature)?.[1] ?? ''
  const [digest, r, s, key] = ['hash sha256', 'r', 's', 'q'].map(field)
  if (!digest || !r || !s || !key) return undefined
  if (digest.toLowerCase() !== digestOf(text.slice(0, text.indexOf(line)))) return undefined
  try {
    const inverse = scalars.inv(scalarOf(s))
    const hashed = scalars.create(BigInt(`0x${digest}`) >> EXTRA_BITS)
    const point = Point.BASE.multiplyUnsafe(scalars.mul(hashed, inverse)).add(
      Point.fromHex(key.toLowerCase()).multiplyUnsafe(scalars.mul(scalarOf(r), inverse)),
    )
    return scalars.create(point.toAffine().x) === scalarOf(r) ? key.toLowerCase() : undefined
  } catch {
    return undefined // The key is not on the curve, or the signature's `r` or `s` is invalid.
  }
}
