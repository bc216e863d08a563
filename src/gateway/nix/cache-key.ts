/** The keys by which this node signs what it tells clients of Nix and Guix. */
import { readFile } from 'node:fs/promises'
import { MeshError, messageOf } from '../../base/errors.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { onDemand } from '../../base/on-demand.ts'
import { publicKeyIn, signText } from '../../nix/narinfo.ts'
import type { GuixSigner } from '../../nix/guix-signature.ts'
import { publicKeyOf, signBytes, type Signer } from '../../wire/core/signature.ts'

/** Objects are asked for by each machine. About 500 bytes each. */
const SIGNATURES_MAX = 20_000

interface NixKey {
  readonly publicKey: string
  /** Gives `name:` and base 64. */
  readonly sign: (text: string) => string
}

export interface CacheKeys {
  /** One that several nodes have, or that of the node itself. */
  readonly nix: NixKey
  /** One made from it, since Guix signs in another way. Loaded when it is first needed. */
  readonly guix: () => Promise<GuixSigner>
}

/** Reads the file with a key as `nix key generate-secret` writes it. Throws MESH0104. */
export async function readNixKey(file: string): Promise<NixKey> {
  try {
    const secretKey = await readFile(file, 'latin1')
    return { publicKey: publicKeyIn(secretKey), sign: (text) => signText(text, secretKey) }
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

export function cacheKeys(
  node: string,
  { signer, seed }: { readonly signer: Signer; readonly seed: Uint8Array },
  nix: NixKey = ownKey(node, signer),
): CacheKeys {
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
    guix: onDemand(
      async () => new (await import('../../nix/guix-signature.ts')).GuixSigner(node, seed),
    ).get,
  }
}
