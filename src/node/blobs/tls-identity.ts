/**
 * The node's TLS key and certificate, for both server and client use: `identity/tls.pem`, created on first start. The
 * peer record carries the certificate's hash, so the certificate may be replaced at any start.
 */
import { createPrivateKey, generateKeyPair, hash, X509Certificate } from 'node:crypto'
import { join } from 'node:path'
import { promisify } from 'node:util'
import type { Clock } from '../../base/clock.ts'
import type { Random } from '../../base/random.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import { readPrivate, writePrivate } from '../../io/fs/private-file.ts'
import { createSelfSignedCertificate } from './certificate.ts'

const FILE = 'tls.pem'
const DAY_MS = 24 * 3600_000
const VALID_MS = 3650 * DAY_MS
/** Remaining validity below which the certificate is replaced at startup. Exceeds any expected uptime. */
const RENEW_MS = 730 * DAY_MS
const SERIAL_BYTES = 8

export interface TlsIdentity {
  readonly key: string
  readonly certificate: string
  /** sha256 of the certificate's DER. */
  readonly digest: Digest
  /** Base64 sha256 of the public key, for curl's --pinnedpubkey. */
  readonly keyFingerprint: string
}

/** Loads or creates the TLS identity in `directory`. Throws MESH0104 if other users can read the key. */
export async function openTlsIdentity(
  deps: { readonly clock: Clock; readonly random: Random },
  options: { readonly directory: string; readonly peerId: string },
): Promise<TlsIdentity> {
  const { directory, peerId } = options
  const wallMs = deps.clock.wallMs()
  const kept = readPrivate(join(directory, FILE))
  const usable = kept === undefined ? undefined : parse(kept.toString(), wallMs)
  if (usable !== undefined) return usable
  const keys = await promisify(generateKeyPair)('ec', { namedCurve: 'P-256' })
  const certificate = new X509Certificate(
    createSelfSignedCertificate(keys, {
      name: peerId,
      serial: deps.random.bytes(SERIAL_BYTES),
      notBeforeWallMs: wallMs - DAY_MS,
      notAfterWallMs: wallMs + VALID_MS,
    }),
  )
  const key = keys.privateKey.export({ format: 'pem', type: 'pkcs8' })
  await writePrivate(directory, FILE, `${key}${certificate.toString()}`)
  return identityOf(key, certificate)
}

/**
 * Returns undefined if the file is corrupt, or if the certificate expires soon or is not yet valid. The caller then
 * creates a new identity.
 */
function parse(pem: string, wallMs: number): TlsIdentity | undefined {
  try {
    const key = createPrivateKey(pem)
    const certificate = new X509Certificate(pem)
    const isCurrent =
      certificate.validFromDate.getTime() <= wallMs &&
      certificate.validToDate.getTime() - wallMs > RENEW_MS
    if (!isCurrent || !certificate.checkPrivateKey(key)) return undefined
    return identityOf(key.export({ format: 'pem', type: 'pkcs8' }), certificate)
  } catch {
    return undefined // Any OpenSSL error means that the file is unusable.
  }
}

const identityOf = (key: string, certificate: X509Certificate): TlsIdentity => ({
  key,
  certificate: certificate.toString(),
  digest: sha256(certificate.raw),
  keyFingerprint: publicKeyFingerprintOf(certificate),
})

export const publicKeyFingerprintOf = ({ publicKey }: X509Certificate): string =>
  hash('sha256', publicKey.export({ format: 'der', type: 'spki' }), 'base64')
