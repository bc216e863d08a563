/** Tests fingerprints of the parts of a host's userland that a job depends on. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { sha256 } from '../../../src/wire/core/digest.ts'
import {
  EnvironmentJson,
  fingerprintOf,
  toolDigestOf,
  restrictUserlandTo,
} from '../../../src/wire/jobs/environment.ts'

const flex = sha256('flex')
const environment = { system: 'x86_64-linux', base: sha256('base'), tools: { flex, m4: null } }

test('environment: the fingerprint depends on the system, the base userland and the used tools, present or not', () => {
  const digests = [
    fingerprintOf(environment, []),
    fingerprintOf(environment, ['flex']),
    fingerprintOf(environment, ['m4']),
    fingerprintOf({ ...environment, tools: { ...environment.tools, m4: flex } }, ['m4']),
    fingerprintOf({ ...environment, base: flex }, []),
    fingerprintOf({ ...environment, system: 'any' }, []),
  ]
  assert.equal(new Set(digests).size, digests.length)
  assert.equal(fingerprintOf({ ...environment, tools: {} }, []), fingerprintOf(environment, []))
})

test('environment: the fingerprint is unknown until all used tools are probed', () => {
  assert.equal(fingerprintOf(environment, ['bison']), undefined)
  assert.equal(restrictUserlandTo(environment, ['flex', 'bison']), undefined)
  assert.deepEqual(restrictUserlandTo(environment, ['m4']), {
    base: environment.base,
    tools: { m4: null },
  })
})

test('environment: Object.prototype properties are not mistaken for tools', () => {
  for (const name of ['constructor', 'toString', '__proto__', 'hasOwnProperty']) {
    assert.equal(toolDigestOf(environment, name), undefined)
    assert.equal(fingerprintOf(environment, [name]), undefined)
  }
})

test('environment: survives a JSON round trip', () => {
  const whole = {
    ...environment,
    isolation: 'namespace' as const,
    label: 'debian-12',
    features: ['kvm'],
  }
  assert.deepEqual(EnvironmentJson.parse(JSON.parse(JSON.stringify(whole))), whole)
})
