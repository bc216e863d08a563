/**
 * A visitor is a person without a certificate whom the root has logged in to the dashboard. The session is an ordinary
 * bearer token of the root, marked by its user name, so older nodes can parse and forward it. Its nonce identifies the
 * rule or token that admitted the visitor. See ADR 40.
 */
import type { Certificate } from '../../wire/trust/certificate.ts'
import { vmOnlyUserName } from './vm-policy.ts'

/** The prefix cannot clash with member names, which contain no colon. */
const PREFIX = 'login:'

/** Returns a visitor's name below the root's name. `source` is the name of a provider, or `token`. */
export const visitorNameOf = (source: string, person: string): string =>
  `${PREFIX}${source}/${person}`

/** Returns whether a proof for `user`, signed by the holder of the certificate, is a visitor's session. */
export const isVisitorOf = (
  { name, roles }: Pick<Certificate, 'name' | 'roles'>,
  user: string,
): boolean =>
  roles.includes('root') &&
  [PREFIX, vmOnlyUserName(PREFIX)].some((prefix) => user.startsWith(`${name}/${prefix}`))
