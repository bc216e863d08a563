/** Which OIDC rules the configuration accepts. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { OidcSettings } from '../../../src/node/config/oidc-settings.ts'

const GITHUB = 'https://token.actions.githubusercontent.com'

function refusalOf(issuer: string, claims: object, rights: object = { write: 'main' }): string {
  const { error } = OidcSettings.safeParse([
    { name: 'ci', issuer, audience: 'a', claims, ...rights },
  ])
  return error?.issues[0]?.message ?? ''
}

test('oidc: a rule that any repository of a public service matches is refused', () => {
  for (const claims of [
    { ref: 'refs/heads/main' },
    { event_name: 'push', environment: 'production', repository_id: '*' },
    { sub: 'repo:*:ref:refs/heads/main' },
    { repository: ['acme/app', '*/app'] },
  ])
    assert.match(refusalOf(GITHUB, claims), /admits any repository .* repository_id/)
  assert.match(refusalOf('https://gitlab.com/', { ref_protected: true }), /project_id/)
})

test('oidc: a rule is accepted if it restricts the repository owner, has a private issuer or grants no permissions', () => {
  const ref = 'refs/heads/main'
  for (const claims of [
    { repository: 'acme/*' },
    { repository_id: 7 },
    { sub: 'repo:acme/app:*' },
    { enterprise: 'acme' },
  ])
    assert.equal(refusalOf(GITHUB, { ...claims, ref }), '')
  for (const issuer of [`${GITHUB}/acme`, 'https://gitlab.acme.example'])
    assert.equal(refusalOf(issuer, { ref }), '')
  assert.equal(refusalOf(GITHUB, { event_name: 'pull_request_target' }, { isolation: 'vm' }), '')
})

test('oidc: a dashboard rule that admits every account of a provider is refused', () => {
  const refusal = (claims: object): string =>
    refusalOf('https://sso.example', claims, { dashboard: 'builds' })
  for (const claims of [{ email_verified: true }, { email: '*@*' }, { aud: 'a', sub: '*' }])
    assert.match(refusal(claims), /admits every account/)
  assert.equal(refusal({ email: '*@example.com' }), '')
})
