/** Tests which users are confined to virtual machines. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { certifiedTags, requiresVm } from '../../../src/node/trust/vm-policy.ts'
import { vmOnlyUserName } from '../../../src/wire/trust/user-names.ts'

test('vm-policy: a member pattern matches any segment of the user name', () => {
  const isConfined = (user: string) =>
    requiresVm({ members: ['pr-*'], tags: [] }, user, () => assert.fail())
  for (const user of [
    'pr-1',
    'pr-1/local',
    'relay/pr-1/anybody',
    `root/${vmOnlyUserName('oidc:pulls/repo:a/b')}`,
  ])
    assert(isConfined(user), user)
  for (const user of ['ann', 'my-pr-1/local', 'root/oidc:main/job']) assert(!isConfined(user), user)
})

test('vm-policy: while the root is offline, a user whose tags no certificate proves may build only in VMs', () => {
  const isConfined = (user: string, name?: string, ...tags: string[]) =>
    requiresVm({ members: [], tags: ['guest'] }, user, () =>
      certifiedTags(user, name === undefined ? undefined : { name, tags }),
    )
  assert(!isConfined('ann/local', 'ann', 'staff'))
  assert(isConfined('bob/local', 'bob', 'guest'))
  assert(isConfined('relay/bob/local', 'relay'))
  assert(isConfined('bob'))
})
