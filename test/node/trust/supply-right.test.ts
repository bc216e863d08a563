/** Who may supply store paths. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { maySupply, type SupplyRules, type Voucher } from '../../../src/node/trust/supply-right.ts'

const CLIENT: Voucher = { roles: ['worker', 'store', 'client'], tags: [] }
const TAGGED: Voucher = { roles: ['client', 'relay'], tags: ['may-supply'] }
const OPERATOR: Voucher = { roles: ['operator'], tags: [] }
const ROOT: Voucher = { roles: ['root', 'operator'], tags: [] }
const ALLOWED = { supplyGrants: { allowed: ['key'], denied: [] } }
const DENIED = { supplyGrants: { allowed: [], denied: ['key'] } }
const OIDC = { oidc: [{ name: 'main', maySupply: true as const }, { name: 'pr' }] }

const CASES: readonly [string, boolean, string, Voucher | undefined, SupplyRules?][] = [
  ['a member', false, 'ann/local', CLIENT],
  ['an unknown member', false, 'ann', undefined, ALLOWED],
  ['an operator', true, 'ann/local', OPERATOR],
  ['an operator with the tag of 0.7', false, 'ann', { ...OPERATOR, tags: ['no-supply'] }],
  ["the root's shared socket", false, 'root/shared', ROOT],
  ["the root's shared socket with a grant", true, 'root/shared', ROOT, ALLOWED],
  ["a token's grant", true, 'ci', TAGGED],
  ['a grant that was taken away', false, 'ci', TAGGED, DENIED],
  ["a member's grant", true, 'ci/local', CLIENT, ALLOWED],
  ["another key's grant", false, 'ci', CLIENT, { supplyGrants: { allowed: ['old'], denied: [] } }],
  ['a node below a relay with a grant', false, 'site/ann/local', TAGGED],
  ['a barred name', false, 'ci', TAGGED, { ...ALLOWED, supplyPolicy: { noSupply: ['c*'] } }],
  ['a confined member', false, 'ci', TAGGED, { vmPolicy: { members: ['ci'], tags: [] } }],
  ['an OIDC rule that supplies', true, 'root/oidc:main/repo:a/b', ROOT, OIDC],
  ['another OIDC rule', false, 'root/oidc:pr', ROOT, { ...OIDC, ...ALLOWED }],
  ['an OIDC name that a relay has signed', false, 'site/oidc:main', TAGGED, OIDC],
  ['a visitor', false, 'root/login:token/ann', ROOT, ALLOWED],
]
for (const [name, expected, user, voucher, rules = {}] of CASES)
  test(`supply right: ${name} ${expected ? 'may' : 'may not'} supply`, () =>
    assert.equal(maySupply(rules, { user, holder: 'key' }, voucher), expected))
