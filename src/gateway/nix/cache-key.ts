/** The keys with which this node signs narinfos for Nix and Guix clients. */
import { readFile } from 'node:fs/promises'
import { MeshError, messageOf } from '../../base/errors.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { lazyResource } from '../../base/lazy-resource.ts'
import { publicKeyFromSecret, signText } from '../../nix/caches/narinfo.ts'
import type { GuixSigner } from '../../nix/caches/guix-signature.ts'
import { publicKeyOf, signBytes, type Signer } from '../../wire/core/signature.ts'

/** Maximum cached signatures, at about 500 bytes each. Many machines request the same objects. */
const SIGNATURES_MAX = 20_000

interface NixKey {
  readonly publicKey: string
  /** Returns the signature as `NAME:BASE64`. */
  readonly sign: (text: string) => string
}

export interface NarinfoSigningKeys {
  /** The Nix key: either shared by several nodes, or this node's own. */
  readonly nix: NixKey
  /** Lazily loads a derived key for Guix, which uses another signature scheme. */
  readonly guix: () => Promise<GuixSigner>
}

/** Reads the file with a key as `nix key generate-secret` writes it. Throws MESH0104. */
export async function readNixKey(file: string): Promise<NixKey> {
  try {
    const secretKey = await readFile(file, 'latin1')
    return { publicKey: publicKeyFromSecret(secretKey), sign: (text) => signText(text, secretKey) }
  } catch (error) {
    throw new MeshError('MESH0104', `there is no secret key of Nix: ${messageOf(error)}`, {
      where: file,
      cause: error,
      hints: ['make one: nix key generate-secret --key-name NAME-1'],
    })
  }
}

function ownKey(node: string, signer: Signer): NixKey {
  const name = `mesh-${node}-1`
  const spki = publicKeyOf(signer.peerId).export({ format: 'der', type: 'spki' })
  return {
    publicKey: `${name}:${spki.subarray(-32).toString('base64')}`,
    sign(text) {
      const { signature } = signBytes(signer, Buffer.from(text))
      return `${name}:${Buffer.from(signature).toString('base64')}`
    },
  }
}

export function narinfoSigningKeys(
  node: string,
  { signer, seed }: { readonly signer: Signer; readonly seed: Uint8Array },
  nix: NixKey = ownKey(node, signer),
): NarinfoSigningKeys {
  const signatures = new BoundedMap<string, string>(SIGNATURES_MAX)
  return {
    nix: {
      publicKey: nix.publicKey,
      sign(text) {
        const known = signatures.get(text)
        if (known !== undefined) return known
        const signed = nix.sign(text)
        signatures.setNewest(text, signed)
        return signed
      },
    },
    guix: lazyResource(
      async () => new (await import('../../nix/caches/guix-signature.ts')).GuixSigner(node, seed),
    ).get,
  }
}
