/** The variables of a worker, besides its proxies, that the fetchers of nixpkgs and Guix may ask for. Pure. */

/** Each of these names a file of CA certificates. */
export const CA_FILE_VARIABLES: readonly string[] = [
  'NIX_SSL_CERT_FILE',
  'NIX_GIT_SSL_CAINFO',
  'GIT_SSL_CAINFO',
  'SSL_CERT_FILE',
]
const MIRROR_VARIABLE =
  /^(?:GOPROXY|NIX_(?:MIRRORS_\w+|HASHED_MIRRORS|NPM_REGISTRY_OVERRIDES|CONNECT_TIMEOUT))$/

export interface DownloadVariables {
  readonly passed: Readonly<Record<string, string>>
  /** The names of those with a login or a query in a URL. Any member can print what a builder gets. */
  readonly withheld: readonly string[]
}

export function downloadVariablesIn(
  env: Readonly<Record<string, string | undefined>>,
): DownloadVariables {
  const passed: Record<string, string> = {}
  const withheld: string[] = []
  for (const [name, value] of Object.entries(env)) {
    const isMirror = MIRROR_VARIABLE.test(name)
    if (!value || !(isMirror || CA_FILE_VARIABLES.includes(name))) continue
    if (isMirror && /[@?]/.test(value)) withheld.push(name)
    else passed[name] = value
  }
  return { passed, withheld }
}
