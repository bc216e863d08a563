/** A certificate authority for one test, and a server certificate that it signed. It needs openssl. */
import { execFileSync } from 'node:child_process'
import { join } from 'node:path'

export interface Certified {
  /** Paths of PEM files. */
  readonly authority: string
  readonly certificate: string
  readonly key: string
}

export function certify(directory: string, address: string): Certified {
  const issue = (name: string, ...more: readonly string[]): void =>
    void execFileSync(
      'openssl',
      [
        ...[
          'req',
          '-x509',
          '-newkey',
          'ec',
          '-pkeyopt',
          'ec_paramgen_curve:P-256',
          '-nodes',
          '-days',
          '2',
        ],
        ...['-subj', `/CN=${name}`, '-keyout', `${name}.key`, '-out', `${name}.pem`, ...more],
      ],
      { cwd: directory, stdio: 'pipe' },
    )
  issue('authority')
  issue(
    'server',
    ...['-CA', 'authority.pem', '-CAkey', 'authority.key'],
    ...['-addext', `subjectAltName=IP:${address}`, '-addext', 'basicConstraints=CA:FALSE'],
  )
  const at = (name: string): string => join(directory, name)
  return { authority: at('authority.pem'), certificate: at('server.pem'), key: at('server.key') }
}
