/** The notice that a node shows when no sandbox is available. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { noWallsNotice } from '../../../src/build/probe/no-walls.ts'

const none = {
  method: 'none',
  reasons: ['helper: permission denied', 'bwrap: not installed'],
} as const

test('no sandbox: the notice names the blocking sysctl and how to change it', () => {
  const settings: Record<string, string> = {
    'kernel.apparmor_restrict_unprivileged_userns': '1',
    'user.max_user_namespaces': '95000',
  }
  const read = (name: string): string | undefined => settings[name]
  const told = noWallsNotice(none, { isRoot: false, read })
  assert.match(told ?? '', /apparmor_restrict_unprivileged_userns is 1/)
  assert.match(told ?? '', /sudo sysctl -w kernel\.apparmor_restrict_unprivileged_userns=0/)
  // That sysctl does not restrict root.
  assert.match(noWallsNotice(none, { isRoot: true, read }) ?? '', /: helper: permission denied; /)
})

test('no sandbox: there is no notice if a sandbox works or is disabled', () => {
  assert.equal(noWallsNotice({ method: 'helper', reasons: [] }), undefined)
  assert.equal(noWallsNotice({ method: 'none', reasons: ['helper: not allowed here'] }), undefined)
})
