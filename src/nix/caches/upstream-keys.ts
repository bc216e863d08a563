/** The public keys by which a node or client trusts binary caches of Nix and Guix. */
import { fingerprintOf, isSigned, parseNarInfo, type NarInfo } from './narinfo.ts'

export type SignedObject = Pick<
  NarInfo,
  'path' | 'nar' | 'references' | 'signatures' | 'guixSigned'
>

/** Returns the value of `guixSigned` for a cache's narinfo, if it has a signature of Guix. */
export function guixSignedPartOf(text: string): string | undefined {
  const signature = /^Signature: .*$/m.exec(text)
  if (signature === null) return undefined
  return Buffer.from(text.slice(0, signature.index + signature[0].length)).toString('base64')
}

export class UpstreamKeys {
  /** Those of Nix are `NAME:BASE64`, and those of Guix are in lower-case hex. */
  readonly all: readonly string[]

  constructor(keys: readonly string[]) {
    this.all = [...new Set(keys.map((key) => (key.includes(':') ? key : key.toLowerCase())))]
  }

  hasAnyOf(keys: readonly string[]): boolean {
    return keys.some((key) => this.all.includes(key))
  }

  /** Returns the keys that have signed the object's path, hash, size and references. */
  async signersOf(object: SignedObject): Promise<string[]> {
    const ofNix = this.nixSignersOf(object)
    const ofGuix = await this.#guixSignerOf(object)
    return ofGuix === undefined ? ofNix : [...ofNix, ofGuix]
  }

  nixSignersOf(object: SignedObject): string[] {
    return this.all.filter(
      (key) =>
        key.includes(':') &&
        object.signatures.some((one) => one.startsWith(key.slice(0, key.indexOf(':') + 1))) &&
        isSigned(object, [key]),
    )
  }

  async #guixSignerOf(object: SignedObject): Promise<string | undefined> {
    if (object.guixSigned === undefined || this.all.every((key) => key.includes(':')))
      return undefined
    const text = Buffer.from(object.guixSigned, 'base64').toString()
    const covered = text.slice(0, Math.max(0, text.search(/^Signature: /m)))
    const signed = parseNarInfo(`${covered}URL: none\n`)
    if (
      signed === undefined ||
      !/^References:/m.test(covered) ||
      fingerprintOf(signed) !== fingerprintOf(object)
    )
      return undefined
    const { verifyGuixSignature } = await import('./guix-signature.ts')
    const key = verifyGuixSignature(text)
    return key !== undefined && this.all.includes(key) ? key : undefined
  }
}
