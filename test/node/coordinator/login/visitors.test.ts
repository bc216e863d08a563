/** The names and claims by which visitors of the dashboard are recognized. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { oidcRulesOf, OidcSettings } from '../../../../src/node/config/oidc-settings.ts'
import {
  dashboardAccessOf,
  mergeClaims,
  personOf,
} from '../../../../src/node/coordinator/login/oidc-rules.ts'
import { isVisitorOf } from '../../../../src/wire/trust/user-names.ts'

test('visitors: only a root can name a visitor, and a CI subject cannot pose as one', () => {
  assert(isVisitorOf({ name: 'r', roles: ['root'] }, 'r/login:team/ann'))
  assert(isVisitorOf({ name: 'r', roles: ['root'] }, 'r/vm:login:team/ann'))
  assert(!isVisitorOf({ name: 'r', roles: ['relay'] }, 'r/login:team/ann'))
  assert(!isVisitorOf({ name: 'r', roles: ['root'] }, 'r/oidc:ci/login:team/ann'))
})

test('visitors: email_verified counts only for its own address, and names stay distinct', () => {
  const token = { sub: '1', email: 'ann@example.com' }
  const person = (email: string): string =>
    personOf(mergeClaims(token, { email, email_verified: true }))
  assert.equal(person('ann@example.com'), 'ann@example.com')
  assert.equal(person('eve@example.org'), 'sub:1')
  assert.match(personOf({ sub: 'a/b' }), /^sub:a_b~\w+$/)
  assert.notEqual(personOf({ sub: 'a/b' }), personOf({ sub: 'a\nb' }))
})

test('visitors: a rule for CI admits nobody, but its isolation applies', () => {
  const common = { issuer: 'https://sso.example', audience: 'mesh', claims: { sub: '1' } }
  const claims = { iss: common.issuer, aud: 'mesh', sub: '1' }
  const rules = oidcRulesOf(
    OidcSettings.parse([
      { ...common, name: 'ci', submit: true, isolation: 'vm' },
      { ...common, name: 'people', dashboard: 'client' },
    ]),
  )
  assert.throws(() => dashboardAccessOf(rules.slice(0, 1), claims), /no rule sets dashboard/)
  assert.throws(() => dashboardAccessOf(rules, { ...claims, aud: 'other' }), /aud is "other"/)
  assert.deepEqual(dashboardAccessOf(rules, claims), {
    rule: rules[1],
    roles: ['client'],
    requiresVm: true,
  })
})

test('visitors: a wildcard address admits no private Google account', () => {
  const issuer = 'https://accounts.google.com'
  const patterns = ['*@example.com', 'bob@example.org', '*@ci.iam.gserviceaccount.com']
  const rules = oidcRulesOf(
    OidcSettings.parse([
      { name: 'staff', issuer, audience: 'mesh', claims: { email: patterns }, dashboard: 'builds' },
    ]),
  )
  const ruleFor = (claims: object): string =>
    dashboardAccessOf(rules, { iss: issuer, aud: 'mesh', email_verified: true, ...claims }).rule
      .name
  assert.throws(() => ruleFor({ email: 'ann@example.com' }), /hd is absent/)
  assert.equal(ruleFor({ email: 'ann@example.com', hd: 'example.com' }), 'staff')
  assert.equal(ruleFor({ email: 'bob@example.org' }), 'staff')
  assert.equal(ruleFor({ email: 'runner@ci.iam.gserviceaccount.com' }), 'staff')
})
