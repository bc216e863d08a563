/**
 * How a registry asks for authentication, in its `WWW-Authenticate` header.
 * Source: https://distribution.github.io/distribution/spec/auth/token/
 */

export type AuthChallenge =
  | { readonly scheme: 'basic' }
  /** `url` issues a token for the repository. */
  | { readonly scheme: 'bearer'; readonly url: URL }

const PARAMETER = /\b(\w+)\s*=\s*(?:"([^"]*)"|([^\s,]*))/g

/** Parses the header. Returns undefined for other schemes, or if the realm is not a URL. */
export function parseAuthChallenge(header: string, repository: string): AuthChallenge | undefined {
  const [, rest] = /(?:^|,)\s*bearer\s(.*)/i.exec(header) ?? []
  if (rest === undefined) return /(?:^|,)\s*basic\b/i.test(header) ? { scheme: 'basic' } : undefined
  // Keep the first of two parameters with the same name: the second belongs to a later challenge.
  const parameters = new Map(
    [...rest.matchAll(PARAMETER)]
      .map(([, name = '', quoted, plain = '']) => [name.toLowerCase(), quoted ?? plain] as const)
      .toReversed(),
  )
  const url = URL.parse(parameters.get('realm') ?? '')
  if (url === null) return undefined
  const service = parameters.get('service')
  if (service !== undefined) url.searchParams.set('service', service)
  const asked = parameters.get('scope')?.split(' ') ?? []
  for (const scope of new Set([...asked, `repository:${repository}:pull`]))
    if (scope !== '') url.searchParams.append('scope', scope)
  return { scheme: 'bearer', url }
}
