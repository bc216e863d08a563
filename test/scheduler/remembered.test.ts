/** Tests that memoized requirements and environments are not reused for different jobs or nodes. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { requirementOf, withMemory } from '../../src/scheduler/match/requirements.ts'
import { sameEnvironments } from '../../src/scheduler/match/same-environments.ts'
import { makeRequest } from '../../src/scheduler/state/make-request.ts'
import type { Step } from '../../src/scheduler/state/model.ts'
import type { Derivation } from '../../src/wire/jobs/derivation.ts'
import type { Environment } from '../../src/wire/jobs/environment.ts'
import { derivation, environment, GIB, LINUX, requestWire, sha } from './samples.ts'

function stepOf(one: Derivation, bound?: Environment): Step {
  const request = makeRequest(requestWire('request', [one]), 1)
  if (bound !== undefined) request.bindings.set(LINUX, { base: bound.base, tools: bound.tools })
  const step = request.steps.get(one.name)
  assert(step !== undefined)
  return step
}

test('memoization: cached node requirements are not reused for a step that differs in any relevant field', () => {
  const usual = derivation('a')
  const others = [
    stepOf({ ...usual, builder: '/usr/bin/gcc' }),
    stepOf({ ...usual, needs: { ...usual.needs, diskBytes: GIB } }),
    stepOf(derivation('a', { system: 'aarch64-linux' })),
    stepOf(derivation('a', { hosts: [LINUX, 'aarch64-linux'] })),
    stepOf(derivation('a', { variants: [{ host: 'aarch64-linux' }] })),
    stepOf(derivation('a', { sealed: false })),
    stepOf(derivation('a', { tools: ['jq'] })),
    stepOf(derivation('a', { cpus: 2 })),
    stepOf(derivation('a', { cpusMax: 2 })),
    stepOf(derivation('a', { memoryBytes: GIB })),
    stepOf(derivation('a', { features: ['kvm'] })),
    stepOf(derivation('a', { image: ['debian'] })),
    stepOf(derivation('a', { urls: ['https://example.org/a'] })),
    { ...stepOf(usual), slots: { cpus: 3, by: 'a person', atWall: 0 } },
    stepOf(usual, environment()),
    stepOf(usual, environment({ base: 'b' })),
    stepOf(usual, environment({ tools: { jq: '1' } })),
    stepOf(usual, environment({ tools: { jq: '2' } })),
  ]
  for (const step of others) {
    const before = requirementOf([stepOf(usual)])
    assert.equal(requirementOf([stepOf(derivation('b'))]), before)
    // A requirement for several waiters is never memoized.
    assert.deepEqual(requirementOf([step]), requirementOf([step, step]))
    assert.notEqual(requirementOf([step]).key, before.key)
  }
})

test("memoization: a job's cached node requirements are not reused for a different memory size", () => {
  const asked = requirementOf([stepOf(derivation('a'))])
  for (const count of [1, 2, 1, ...Array.from({ length: 100 }, (_, at) => at), 2]) {
    const step = stepOf(derivation('a', { memoryBytes: count * GIB }))
    assert.deepEqual(withMemory(asked, count * GIB), requirementOf([step]))
  }
})

test('memoization: environments are equal only if all their fields are equal', () => {
  const usual = {
    ...environment({ tools: { jq: '1' } }),
    images: [{ name: 'a', digest: sha('a') }],
  }
  assert(sameEnvironments([usual], [structuredClone(usual)]))
  assert(!sameEnvironments([usual], [usual, usual]))
  const changes: Partial<Environment>[] = [
    { system: 'aarch64-linux' },
    { machine: 'aarch64-linux' },
    { isolation: 'host' },
    { label: 'other' },
    { base: sha('other') },
    { tools: {} },
    { tools: { jq: null } },
    { features: ['kvm'] },
    { images: undefined },
    { images: [{ name: 'a', digest: sha('b') }] },
    { images: [{ name: 'b', digest: sha('a') }] },
  ]
  for (const change of changes) {
    assert(!sameEnvironments([usual], [{ ...usual, ...change }]))
    assert(!sameEnvironments([{ ...usual, ...change }], [usual]))
  }
})
