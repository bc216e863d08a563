/** The rights that the rules of `[[trust.oidc]]` give a CI job. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { oidcRulesOf, OidcSettings } from '../../../../src/node/config/oidc-settings.ts'
import { claimMismatchOf, rightsOf } from '../../../../src/node/coordinator/login/oidc-rules.ts'

const ISSUER = 'https://ci.example'
const TIMES = { issuedWallMs: 0, firstSeenWallMs: 0, nowWallMs: 0, expiresWallMs: 60_000 }

const ruleOf = (name: string, ref: string, rights: object) => ({
  name,
  issuer: ISSUER,
  audience: 'mesh',
  claims: { repository: 'org/app', ref },
  ...rights,
})

test('oidc-rules: the main branch can write, pull requests only read, and other repositories get nothing', () => {
  const rules = oidcRulesOf(
    OidcSettings.parse([
      ruleOf('main', 'refs/heads/main', { write: 'main', submit: true }),
      ruleOf('pulls', 'refs/pull/*', { read: 'main' }),
    ]),
  )
  const rightsFor = (ref: string, others: object = {}) => {
    const claims = { iss: ISSUER, aud: 'mesh', repository: 'org/app', ref, ...others }
    const matching = rules.filter((rule) => claimMismatchOf(rule, claims) === undefined)
    const rights = rightsOf(matching, TIMES)
    return rights && { read: rights.read, write: rights.write, maySubmit: rights.maySubmit }
  }
  assert.deepEqual(rightsFor('refs/heads/main'), {
    read: ['main'],
    write: ['main'],
    maySubmit: true,
  })
  assert.deepEqual(rightsFor('refs/pull/7/merge'), { read: ['main'], write: [], maySubmit: false })
  for (const other of [
    { repository: 'stranger/app' },
    { aud: 'other' },
    { iss: 'https://other.example' },
  ])
    assert.equal(rightsFor('refs/heads/main', other), undefined, JSON.stringify(other))
})
