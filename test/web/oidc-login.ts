/** A real OIDC provider with a few accounts, and the steps by which a browser logs in to the dashboard there. */
import { generateKeyPairSync } from 'node:crypto'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { TestContext } from 'node:test'
import { Provider } from 'oidc-provider'
import type { Page } from 'playwright-core'
import { freePort } from '../e2e/meshes.ts'
import { temporaryDirectory } from '../store/support.ts'
import { openTab, type Tab } from './browser.ts'

const SECRET = 'secret-of_the.client'
const ACCOUNTS: Readonly<Record<string, object>> = {
  ann: { email: 'ann@example.com', email_verified: true },
  olga: { email: 'olga@example.com', email_verified: true, groups: ['staff', 'infra'] },
  brief: { email: 'bea@guests.example', email_verified: true },
  unverified: { email: 'ann@example.com', email_verified: false },
  stranger: { email: 'eve@example.com.example.org', email_verified: true },
}

/**
 * Starts the provider `team` for dashboards at `origins`, and returns a configuration file for the root. By its rules,
 * `ann` only reads builds, `brief` does so for 20 s, and `olga` is an operator.
 */
export async function startLoginProvider(
  t: TestContext,
  ...origins: readonly string[]
): Promise<string> {
  const port = await freePort()
  // The provider is another site than 127.0.0.1, so browsers apply their rules for cross-site cookies.
  const issuer = `http://localhost:${port}`
  const { privateKey } = generateKeyPairSync('rsa', { modulusLength: 2048 })
  const provider = new Provider(issuer, {
    jwks: { keys: [privateKey.export({ format: 'jwk' })] },
    clients: [
      {
        client_id: 'mesh',
        client_secret: SECRET,
        redirect_uris: origins.map((origin) => `${origin}/login/callback`),
      },
    ],
    pkce: { required: () => true },
    claims: { email: ['email', 'email_verified'], profile: ['groups'] },
    ttl: { AccessToken: 600, Grant: 600, IdToken: 600, Interaction: 600, Session: 600 },
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, ...ACCOUNTS[sub] }) }),
  })
  provider.use(async (context, next) => {
    // GitLab and Google compare the secret without unescaping it.
    const [, basic] = /^Basic (.+)/.exec(context.get('authorization')) ?? []
    if (basic !== undefined && atob(basic) !== `mesh:${SECRET}`)
      context.throw(401, 'invalid_client')
    await next()
    // The provider's pages would load a font from the internet.
    if (typeof context.body === 'string')
      context.body = context.body.replaceAll(/@import url\(.*?\);/g, '')
  })
  const server = provider.listen(port, '127.0.0.1')
  await once(server, 'listening')
  const directory = temporaryDirectory()
  t.after(() => {
    server.close().closeAllConnections()
    directory[Symbol.dispose]()
  })
  const [secret, config] = [join(directory.path, 'secret'), join(directory.path, 'root.toml')]
  const rule = (name: string, claims: string, access: string): string =>
    `[[trust.oidc]]\nname = "${name}"\nissuer = "${issuer}"\naudience = "mesh"\nclaims = { ${claims} }\ndashboard = "${access}"\n`
  writeFileSync(secret, `${SECRET}\n`)
  writeFileSync(
    config,
    [
      `[[trust.login]]\nname = "team"\nissuer = "${issuer}"\nclient-id = "mesh"\nclient-secret-file = "${secret}"\n`,
      `${rule('guests', 'email = "*@guests.example"', 'builds')}valid-for = "20s"\n`,
      rule('staff', 'email = "*@example.com"', 'builds'),
      rule('infra', 'groups = "infra"', 'operator'),
    ].join('\n'),
  )
  return config
}

/** Goes from the login page through the provider's pages. */
export async function logInAs(page: Page, account: string): Promise<void> {
  await page.getByRole('button', { name: 'Log in with team' }).click()
  await page.locator('[name=login]').fill(account)
  await page.locator('[name=password]').fill('any')
  await page.getByRole('button', { name: 'Sign-in' }).click()
  await page.getByRole('button', { name: 'Continue' }).click()
}

/** Opens a page of the dashboard as a colleague without mesh. */
export const openTabAs = (url: string, account: string): Promise<Tab> =>
  openTab(url, { ignoreHTTPSErrors: true }, (page) => logInAs(page, account))
