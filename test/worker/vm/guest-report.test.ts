/** Attributing VM failures to the job or the worker, and distrusting what a guest reports. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { BuildEnd } from '../../../src/worker/executor/executor.ts'
import { guestOutcome } from '../../../src/worker/vm/guest-report.ts'

const EXITED: BuildEnd = { kind: 'exited', code: 0 }

function outcome(
  lines: string,
  { isOwnKernel = true, end = EXITED }: { isOwnKernel?: boolean; end?: BuildEnd } = {},
) {
  const usage = { wallMs: 1, cpuMs: 1, maxRssBytes: 900 }
  const launcher = {
    end,
    usage,
    logBytes: 0,
    memory: { peakBytes: 1000, from: 'cgroup', isOut: false },
  } as const
  return guestOutcome(launcher, lines.replaceAll(', ', '\n'), { isOwnKernel, diskLimitBytes: 7 })
}

test('guest-report: a build has succeeded only when all its outputs have arrived', () => {
  assert.deepEqual(outcome('guest begun, guest exited 0, done').end, EXITED)
  // QEMU exits with 0 after a panic too.
  assert.equal(outcome('').end.kind, 'infrastructure')
  assert.equal(outcome('guest begun, guest exited 0').end.kind, 'infrastructure')
  assert.equal(outcome('guest begun, guest exited 0, guest done').end.kind, 'infrastructure')
  assert.equal(outcome('guest begun, guest exited 0, broke had a kernel panic').end.kind, 'crashed')
  assert.equal(
    outcome('guest begun, guest exited 0, guest failed read x, done').end.kind,
    'crashed',
  )
  const overLimit = { kind: 'limit', limit: 'disk', value: 7 }
  assert.deepEqual(outcome('guest begun, guest exited 0, full').end, overLimit)
  assert.deepEqual(outcome('guest begun, guest full, done').end, overLimit)
  assert.deepEqual(outcome('guest begun, guest exited 2, full').end, { kind: 'exited', code: 2 })
})

test('guest-report: a job cannot make its worker look broken', () => {
  for (const line of ['guest failed mount', 'broke hung']) {
    assert.equal(outcome(line).end.kind, 'infrastructure')
    assert.equal(outcome(`guest begun, ${line}`).end.kind, 'crashed')
    assert.equal(outcome(line, { isOwnKernel: false }).end.kind, 'crashed')
  }
  assert.equal(outcome('guest begun, failed QEMU was ended by signal 9').end.kind, 'infrastructure')
  assert.equal(
    outcome('qemu QEMU exited with 1', { isOwnKernel: false }).end.kind,
    'infrastructure',
  )
  const timeout: BuildEnd = { kind: 'limit', limit: 'timeout' }
  assert.deepEqual(outcome('guest begun, broke hung', { end: timeout }).end, timeout)
})

test('guest-report: exit codes and memory figures from a guest are clamped', () => {
  assert.deepEqual(outcome('guest exited 99999, done').end, { kind: 'exited', code: 255 })
  for (const code of ['NaN', '-1', '1e3', ''])
    assert.deepEqual(outcome(`guest exited ${code}, done`).end, {
      kind: 'signalled',
      signal: 'SIGKILL',
    })
  const memoryOf = (lines: string) => outcome(`guest exited 0, ${lines}, done`).memory
  assert.deepEqual(memoryOf('guest oom, guest peak 300'), {
    peakBytes: 300,
    from: 'cgroup',
    isOut: true,
  })
  assert.equal(memoryOf('guest peak 999999999999')?.peakBytes, 1000)
})

test('guest-report: an unrelated OOM kill on a host without cgroups does not fail the build', () => {
  const usage = { wallMs: 1, cpuMs: 1, maxRssBytes: 9 }
  const launcher = {
    end: EXITED,
    usage,
    logBytes: 0,
    memory: { peakBytes: 9, from: 'sampled', isOut: true },
  } as const
  const report = 'guest exited 0\nguest peak 5\ndone'
  assert.equal(
    guestOutcome(launcher, report, { isOwnKernel: true, diskLimitBytes: 7 }).memory?.isOut,
    false,
  )
})
