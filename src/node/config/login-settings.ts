/** The root's `[[trust.login]]` tables: the OIDC providers that the login page offers. They grant nothing by themselves. */
import * as z from 'zod'
import { LOGIN_PROVIDERS_MAX } from '../../wire/api/logins.ts'
import { WriterName } from '../../wire/caches/caches.ts'
import { isIssuerUrl } from './oidc-settings.ts'

const LoginProvider = z.strictObject({
  name: WriterName.describe('name of the provider on the login page'),
  issuer: z
    .string()
    .max(512)
    .refine(isIssuerUrl, 'expected an https URL such as "https://accounts.google.com"')
    .describe('the issuer, exactly as its discovery document names it'),
  'client-id': z.string().min(1).max(512).describe('the id under which mesh is registered there'),
  // The secret is in a file because `mesh root ls` shows the settings of the mesh to its members.
  'client-secret-file': z
    .string()
    .max(4096)
    .startsWith('/', 'expected an absolute path')
    .optional()
    .describe('file with the client secret, at every root; a public client has none'),
  'client-auth': z
    .enum(['basic', 'post'], 'expected "basic" or "post"')
    .default('basic')
    .describe('how the secret is sent: client_secret_basic or client_secret_post'),
  scopes: z
    .array(z.string().regex(/^[!-~]{1,128}$/, 'expected one scope such as "groups"'))
    .max(32)
    .default(['email', 'profile'])
    .describe('scopes to request besides openid'),
})
export type LoginProvider = z.infer<typeof LoginProvider>

export const LoginSettings = z
  .array(LoginProvider)
  .max(LOGIN_PROVIDERS_MAX)
  .refine(
    (providers) => new Set(providers.map(({ name }) => name)).size === providers.length,
    'two providers have one name',
  )
  .default([])
  .describe('OIDC providers at which people log in to the dashboard')
