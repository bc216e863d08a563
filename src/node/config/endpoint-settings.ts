/** The section `[endpoint]` of the configuration: whether the HTTP port serves caches and remote execution to other machines. */
import * as z from 'zod'
import { isPath, PATH_FORMAT_HINT } from './config-values.ts'

const File = z
  .string(`expected ${PATH_FORMAT_HINT}`)
  .max(4096)
  .refine(isPath, `expected ${PATH_FORMAT_HINT}`)
const Switch = z.boolean('expected true or false').default(false)

export const EndpointSettings = z.strictObject({
  enabled: Switch.describe('be an endpoint behind a proxy on this machine'),
  'tls-cert': File.optional().describe('be an endpoint with this certificate chain (PEM)'),
  'tls-key': File.optional().describe('private key of that certificate (PEM)'),
  plain: Switch.describe('be an endpoint that also takes plain HTTP'),
})

export interface EndpointConfig {
  /** Paths of the certificate and key; undefined behind a reverse proxy. */
  readonly tls: { readonly certificate: string; readonly key: string } | undefined
  /** Whether remote clients may use plain HTTP, which exposes their tokens to eavesdropping. */
  readonly allowsPlain: boolean
}

export function endpointConfigOf(
  settings: z.infer<typeof EndpointSettings>,
): EndpointConfig | undefined {
  const { enabled, 'tls-cert': certificate, 'tls-key': key, plain } = settings
  const tls = certificate === undefined || key === undefined ? undefined : { certificate, key }
  return enabled || plain || tls !== undefined ? { tls, allowsPlain: plain } : undefined
}

/** Returns an error message if the endpoint settings are inconsistent with each other. */
export function findEndpointConfigError(
  settings: z.infer<typeof EndpointSettings>,
  { hasHttp }: { readonly hasHttp: boolean },
): string | undefined {
  if ((settings['tls-cert'] === undefined) !== (settings['tls-key'] === undefined))
    return 'an endpoint needs both --tls-cert and --tls-key; they may name the same file'
  if (!hasHttp && endpointConfigOf(settings) !== undefined)
    return 'an endpoint needs an HTTP port, and --http is none'
  return undefined
}
