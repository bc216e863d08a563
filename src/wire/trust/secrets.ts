/**
 * Secrets of builds: as the root keeps them, and in its API.
 *
 * | method and path | body → answer |
 * |---|---|
 * | GET /api/secrets | → SecretView[], by name |
 * | POST /api/secrets/NAME | SecretOrder → SecretView; at the root alone |
 * | POST /api/secrets/NAME/remove | → SecretView |
 * | POST /api/releases | ReleaseOrder → Released: what a worker asks before a build begins |
 */
import * as z from 'zod'
import { CREDENTIAL_BYTES_MAX, CREDENTIALS_MAX } from '../jobs/derivation.ts'
import { AttemptId, CredentialName, text } from '../core/names.ts'
import { Tag, WallMs } from './certificate.ts'
import { decodeObject, encodeObject } from '../codec/cbor.ts'
import { BOX_KEY_BYTES, seal, unseal, type BoxKeys } from './sealed-box.ts'

export const SECRETS_MAX = 256
/** Who may name a secret: members, or `*`. */
const USERS_MAX = 64
const base64Of = (bytesMax: number) => z.base64().max(Math.ceil(bytesMax / 3) * 4)

const rights = {
  /** Of a certificate: only nodes with it are given the secret. */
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

export const SecretOrder = z.object({
  tag: Tag,
  users: rights.users.default([]),
  value: base64Of(CREDENTIAL_BYTES_MAX),
})
export type SecretOrder = z.infer<typeof SecretOrder>

export const SecretView = z.object({
  name: z.string(),
  tag: z.string(),
  users: z.array(z.string()),
  by: z.string(),
  at: z.string(),
})
export type SecretView = z.infer<typeof SecretView>

export const ReleaseOrder = z.object({
  attempt: AttemptId,
  /** What the answer is sealed for. */
  key: base64Of(BOX_KEY_BYTES),
})
export type ReleaseOrder = z.infer<typeof ReleaseOrder>
/** `sealed` holds dag-cbor of Released. */
export const ReleaseAnswer = z.object({ sealed: z.base64() })
export type ReleaseAnswer = z.infer<typeof ReleaseAnswer>
export const Released = z
  .array(z.object({ name: CredentialName, value: z.instanceof(Uint8Array) }))
  .max(CREDENTIALS_MAX)
export type Released = z.infer<typeof Released>

/** Base 64 that only the holder of `key`, in base 64 as well, can read. */
export const sealReleased = (
  released: readonly { readonly name: string; readonly value: Uint8Array }[],
  key: string,
): string =>
  Buffer.from(seal(encodeObject(Released, released), Buffer.from(key, 'base64'))).toString('base64')

/** Throws MESH0210 for what was not sealed for these keys. */
export const openReleased = (sealed: string, keys: BoxKeys): Released =>
  decodeObject(Released, unseal(Buffer.from(sealed, 'base64'), keys), 'secrets')
