/** Checks the permission table against an independent copy. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import {
  hasPermission,
  OPERATIONS,
  ROLES,
  type OperationName,
} from '../../../src/wire/trust/roles.ts'
import { MAY, rolesFor } from './role-table.ts'

const isOperation = (name: string): name is OperationName => Object.hasOwn(OPERATIONS, name)

test('roles: each role has exactly the permissions in the table', () => {
  assert.deepEqual([...MAY.keys()].toSorted(), Object.keys(OPERATIONS).toSorted())
  for (const operation of Object.keys(OPERATIONS).filter(isOperation)) {
    const allowed = ROLES.filter((role) => hasPermission([role], operation))
    assert.deepEqual(allowed, rolesFor(operation), operation)
    assert(!hasPermission([], operation), operation)
  }
})

test('roles: a member with several roles needs only one that permits the operation', () => {
  assert(hasPermission(['mirror', 'client'], 'submit'))
  assert(!hasPermission(['mirror', 'store'], 'submit'))
})
