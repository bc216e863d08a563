/** Mapping a build's exit to the outcome of its attempt. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { outcomeOfBuildEnd } from '../../../src/worker/attempt/outcomes.ts'
import type { MemoryUse } from '../../../src/worker/cgroups/memory-meter.ts'
import { DESIRED } from '../../fuzz/samples.ts'

test('outcomes: an OOM kill fails the build even if it exits with 0', () => {
  const [lease] = DESIRED.grants
  assert(lease !== undefined)
  const of = { lease, limits: lease.limits, node: 'n1', signal: new AbortController().signal }
  const ended = (code: number, from: MemoryUse['from'], isOut = true) => {
    const memory = { peakBytes: 1, from, isOut }
    const outcome = outcomeOfBuildEnd({ end: { kind: 'exited', code }, memory }, of)
    return outcome?.kind === 'failed' ? [outcome.code, outcome.exitCode] : outcome
  }
  assert.deepEqual(ended(0, 'cgroup'), ['MESH0404', 137])
  assert.deepEqual(ended(2, 'cgroup'), ['MESH0404', 2])
  assert.equal(ended(0, 'cgroup', false), undefined)
  // Without a cgroup, the killed process may not have belonged to the build.
  assert.equal(ended(0, 'sampled'), undefined)
  assert.deepEqual(ended(2, 'sampled'), ['MESH0404', 2])
})
