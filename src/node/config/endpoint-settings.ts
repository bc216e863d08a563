/** The section `[endpoint]` of the configuration: whether the HTTP port serves caches and remote execution to other machines. */
import * as z from 'zod'
import { Path, Switch } from './setting-schemas.ts'
import { fieldsOf, setting, type FieldsOf } from './setting.ts'

export const EndpointSettings = z.strictObject({
  'tls-cert': setting({
    flag: '--tls-cert FILE',
    env: 'MESH_TLS_CERT',
    schema: Path.optional(),
    help: 'be an endpoint with this certificate chain (PEM)',
    meaning: 'be an [endpoint](caches.md#endpoints) with this certificate chain (PEM)',
  }),
  'tls-key': setting({
    flag: '--tls-key FILE',
    env: 'MESH_TLS_KEY',
    schema: Path.optional(),
    help: 'private key of that certificate (PEM)',
  }),
  enabled: setting({
    flag: '--endpoint',
    env: 'MESH_ENDPOINT',
    schema: Switch.default(false),
    help: 'be an endpoint behind a proxy on this machine',
    meaning: 'be an endpoint behind a reverse proxy on this machine',
  }),
  plain: setting({
    flag: '--endpoint-plain',
    env: 'MESH_ENDPOINT_PLAIN',
    schema: Switch.default(false),
    help: 'be an endpoint that also takes plain HTTP',
    meaning: 'be an endpoint that also takes plain HTTP from other machines',
    toConfig: (allowsPlain) => ({
      /** Whether remote clients may use plain HTTP, which exposes their tokens to eavesdropping. */
      allowsPlain,
    }),
  }),
})

export interface EndpointConfig extends FieldsOf<typeof EndpointSettings> {
  /** Paths of the certificate and key; undefined behind a reverse proxy. */
  readonly tls: { readonly certificate: string; readonly key: string } | undefined
}

export function endpointConfigOf(
  settings: z.infer<typeof EndpointSettings>,
): EndpointConfig | undefined {
  const { enabled, 'tls-cert': certificate, 'tls-key': key, plain } = settings
  const tls = certificate === undefined || key === undefined ? undefined : { certificate, key }
  return enabled || plain || tls !== undefined
    ? { ...fieldsOf(EndpointSettings, settings), tls }
    : undefined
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
