/** The TLS certificate that an endpoint presents to non-members. It is reloaded when its files change. */
import { createPrivateKey, X509Certificate } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { createSecureContext } from 'node:tls'
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { MeshError, messageOf } from '../../base/errors.ts'
import { publicKeyFingerprintOf } from '../blobs/tls-identity.ts'

/** Minimum interval between reloads, which are triggered by TLS handshakes. */
const READ_MS = 1_000
const EXPIRY_WARNING_MS = 7 * 24 * 3600_000

export interface LoadedCertificate {
  readonly key: string
  readonly certificate: string
  /** Base64 SHA-256 of the public key, for curl's --pinnedpubkey. */
  readonly keyFingerprint: string
  /** The certificate's first non-wildcard name. */
  readonly host: string | undefined
  readonly notAfterWallMs: number
}

export interface CertificateFiles {
  readonly certificate: string
  readonly key: string
}

export class PublicCertificate {
  readonly #clock: Clock
  readonly #log: Logger
  readonly #files: CertificateFiles
  #shown: LoadedCertificate
  #readAtMs: number
  #fault: string | undefined

  /** Loads the certificate. Throws MESH0104 if it is unusable. */
  constructor(
    { clock, log }: { readonly clock: Clock; readonly log: Logger },
    files: CertificateFiles,
  ) {
    this.#clock = clock
    this.#log = log
    this.#files = files
    this.#shown = this.#read(undefined)
    this.#readAtMs = clock.nowMs()
  }

  /** The current certificate; the same object until the files change. A mismatched pair, as in mid-renewal, is ignored. */
  get current(): LoadedCertificate {
    if (this.#clock.nowMs() - this.#readAtMs < READ_MS) return this.#shown
    this.#readAtMs = this.#clock.nowMs()
    try {
      const shown = this.#read(this.#shown)
      if (shown !== this.#shown)
        this.#log.info({ file: this.#files.certificate }, 'the TLS certificate was read again')
      this.#shown = shown
      this.#fault = undefined
    } catch (error) {
      if (this.#fault === undefined)
        this.#log.warn({ err: error }, 'the earlier TLS certificate stays in use')
      this.#fault = messageOf(error)
    }
    return this.#shown
  }

  problems(): string[] {
    const { notAfterWallMs } = this.current
    const leftMs = notAfterWallMs - this.#clock.wallMs()
    const end = `${leftMs < 0 ? 'expired' : 'expires'} at ${new Date(notAfterWallMs).toISOString()}`
    return [
      ...(this.#fault === undefined
        ? []
        : [`${this.#fault}; the earlier certificate stays in use`]),
      ...(leftMs > EXPIRY_WARNING_MS
        ? []
        : [`the TLS certificate ${this.#files.certificate} ${end}`]),
    ]
  }

  #read(before: LoadedCertificate | undefined): LoadedCertificate {
    const files = this.#files
    try {
      const [certificate, key] = [
        readFileSync(files.certificate, 'utf8'),
        readFileSync(files.key, 'utf8'),
      ]
      if (certificate === before?.certificate && key === before.key) return before
      const leaf = new X509Certificate(certificate)
      if (!leaf.checkPrivateKey(createPrivateKey(key)))
        throw new Error('the key is not that of the first certificate')
      createSecureContext({ cert: certificate, key })
      return {
        certificate,
        key,
        notAfterWallMs: leaf.validToDate.getTime(),
        keyFingerprint: publicKeyFingerprintOf(leaf),
        host: /(?:^|, )(?:DNS|IP Address):([\w.:-]+)(?:,|$)/.exec(leaf.subjectAltName ?? '')?.[1],
      }
    } catch (error) {
      throw new MeshError(
        'MESH0104',
        `the TLS certificate ${files.certificate} with the key ${files.key} cannot be used: ${messageOf(error)}`,
        {
          cause: error,
          hints: [
            '--tls-cert takes a PEM file with the certificate and its chain, --tls-key a PEM key without a password',
          ],
        },
      )
    }
  }
}
