/** The notice that a node shows when no sandbox is available. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { MachineFact } from '../../../src/wire/machines/machine-fact.ts'
import { SANDBOX_OFF_REASON } from '../../../src/worker/executor/executor-protocol.ts'
import { noSandboxNotice } from '../../../src/worker/probe/no-sandbox.ts'

const none = {
  method: 'none',
  reasons: ['sandbox: permission denied'],
} as const

test('no sandbox: the notice names the blocking sysctl and how to change it', () => {
  const settings: Record<string, string> = {
    'kernel.apparmor_restrict_unprivileged_userns': '1',
    'user.max_user_namespaces': '95000',
  }
  const read = (name: string): string | undefined => settings[name]
  const told = noSandboxNotice(none, { isRoot: false, read })
  assert.match(told ?? '', /apparmor_restrict_unprivileged_userns is 1/)
  assert.match(told ?? '', /sudo sysctl -w kernel\.apparmor_restrict_unprivileged_userns=0/)
  // That sysctl does not restrict root.
  assert.match(noSandboxNotice(none, { isRoot: true, read }) ?? '', /\(permission denied\)/)
})

test('no sandbox: there is no notice if a sandbox works or is disabled', () => {
  assert.equal(noSandboxNotice({ method: 'helper', reasons: [] }), undefined)
  assert.equal(noSandboxNotice({ method: 'none', reasons: [SANDBOX_OFF_REASON] }), undefined)
})

test('no sandbox: the notice names a kernel that is too old', () => {
  const isBlamed = (kernel: string) =>
    noSandboxNotice(none, { isRoot: true, kernel })?.includes(
      `5.12 or newer, and this is ${kernel}`,
    )
  assert.deepEqual(
    ['5.4.0-216-generic', '5.10.0-32-amd64', '5.12.0', '5.15.0-91-generic', '6.1.0'].map(isBlamed),
    [true, true, false, false, false],
  )
})

test('no sandbox: hints appear only if the kernel denied the sandbox, and fit the size limit', () => {
  const noticeOf = (reason: string, isRoot: boolean): string =>
    noSandboxNotice(
      { method: 'none', reasons: [reason] },
      { isRoot, read: () => undefined, kernel: '6.8.0' },
    ) ?? ''
  const long = `sandbox: mount ${'/a'.repeat(300)}: Operation not permitted`
  for (const isRoot of [true, false]) {
    const notice = MachineFact.shape.how.parse(noticeOf(long, isRoot))
    assert.match(notice, /In Docker, .*On Ubuntu 24\.04, .*userns=0$/)
    assert.equal(notice.includes('--cap-add SYS_ADMIN'), isRoot)
    assert.equal(notice.includes('systempaths=unconfined'), !isRoot)
    assert.doesNotMatch(noticeOf('sandbox: No space left on device', isRoot), /Docker|Ubuntu/)
  }
})
