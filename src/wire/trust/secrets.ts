/**
 * Build secrets: their stored form at the root, and the bodies of `/api/secrets` and `/api/releases`. Secrets can be
 * set only at the root. A worker fetches them from `/api/releases` before a build starts.
 */
import * as z from 'zod'
import { CREDENTIAL_BYTES_MAX, CREDENTIALS_MAX } from '../jobs/derivation.ts'
import { AttemptId, CredentialName, text } from '../core/names.ts'
import { Tag, WallMs } from './certificate.ts'
import { decodeObject, encodeObject } from '../codec/cbor.ts'
import { BOX_KEY_BYTES, seal, unseal, type BoxKeys } from './sealed-box.ts'

export const SECRETS_MAX = 256
/** Maximum length of a secret's list of allowed users (members, or `*`). */
const USERS_MAX = 64
const base64Of = (bytesMax: number) => z.base64().max(Math.ceil(bytesMax / 3) * 4)

const rights = {
  /** Certificate tag that a node needs in order to receive the secret. */
  tag: Tag,
  users: z.array(text(256)).max(USERS_MAX),
}

export const StoredSecret = z.object({
  name: CredentialName,
  ...rights,
  value: z.instanceof(Uint8Array).refine((bytes) => bytes.byteLength <= CREDENTIAL_BYTES_MAX),
  by: text(256),
  atWallMs: WallMs,
})
export type StoredSecret = z.infer<typeof StoredSecret>

export const PutSecretRequest = z.object({
  tag: Tag,
  users: rights.users.default([]),
  value: base64Of(CREDENTIAL_BYTES_MAX),
})
export type PutSecretRequest = z.infer<typeof PutSecretRequest>

export const SecretView = z.object({
  name: z.string(),
  tag: z.string(),
  users: z.array(z.string()),
  by: z.string(),
  at: z.string(),
})
export type SecretView = z.infer<typeof SecretView>

export const FetchSecretsRequest = z.object({
  attempt: AttemptId,
  /** Public key to which the response is encrypted. */
  key: base64Of(BOX_KEY_BYTES),
})
export type FetchSecretsRequest = z.infer<typeof FetchSecretsRequest>
/** The response with a build's secrets; `sealed` is the encrypted dag-cbor of `SecretValues`. */
export const FetchSecretsResponse = z.object({ sealed: z.base64() })
export type FetchSecretsResponse = z.infer<typeof FetchSecretsResponse>
export const SecretValues = z
  .array(z.object({ name: CredentialName, value: z.instanceof(Uint8Array) }))
  .max(CREDENTIALS_MAX)
export type SecretValues = z.infer<typeof SecretValues>

/** Encrypts secrets to `key`. Both the key and the result are base64. */
export const encryptSecrets = (
  released: readonly { readonly name: string; readonly value: Uint8Array }[],
  key: string,
): string =>
  Buffer.from(seal(encodeObject(SecretValues, released), Buffer.from(key, 'base64'))).toString(
    'base64',
  )

/** Decrypts secrets. Throws MESH0210 if they were encrypted to another key. */
export const decryptSecrets = (sealed: string, keys: BoxKeys): SecretValues =>
  decodeObject(SecretValues, unseal(Buffer.from(sealed, 'base64'), keys), 'secrets')
