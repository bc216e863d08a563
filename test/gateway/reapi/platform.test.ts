/** Conversion of platform properties, including the names that other servers use. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { encode, Message, set } from '../../../src/gateway/grpc/protobuf.ts'
import { platformRequirements } from '../../../src/gateway/reapi/platform.ts'
import { DEFAULT_NEEDS } from '../../../src/wire/jobs/derivation.ts'
import * as proto from '../../../src/gateway/reapi/fields.ts'

const wanted = (
  properties: Readonly<Record<string, string>>,
): ReturnType<typeof platformRequirements> => {
  const pairs = Object.entries(properties).map(([name, value]) =>
    encode(set(proto.PLATFORM_PROPERTY.name, name), set(proto.PLATFORM_PROPERTY.value, value)),
  )
  return platformRequirements(
    new Message(encode(set(proto.PLATFORM.properties, pairs))),
    'x86_64-linux',
  )
}

test('reapi: the Pool property adds a required feature', () => {
  const { needs } = wanted({ Pool: 'GPU', features: 'kvm', EstimatedFreeDiskBytes: '5GB' })
  assert.deepEqual(needs, { ...DEFAULT_NEEDS, features: ['gpu', 'kvm'], diskBytes: 5 * 2 ** 30 })
  assert.deepEqual(wanted({ Pool: 'default' }).needs, DEFAULT_NEEDS)
})

test('reapi: actions with different cache silo keys are different jobs', () => {
  assert.deepEqual(wanted({ 'cache-silo-key': 'two' }).env, { CACHE_SILO_KEY: 'two' })
  assert.deepEqual(wanted({ 'cache-silo-key': '' }).env, {})
})

test('reapi: unsupported Docker properties are accepted only if false', () => {
  assert.deepEqual(wanted({ dockerRunAsRoot: 'False', dockerPrivileged: 'false' }), wanted({}))
  assert.throws(() => wanted({ dockerRunAsRoot: 'true' }), {
    code: 'MESH0210',
    message: 'the platform property dockerRunAsRoot cannot be "true"',
  })
})

test('reapi: the root and kernel-image properties each require a VM, in any order', () => {
  assert.deepEqual(wanted({ isolation: 'vm' }).vm, { isRoot: false })
  assert.deepEqual(wanted({ 'kernel-image': 'linux-6' }).vm, { isRoot: false })
  assert.deepEqual(wanted({ root: 'true', 'workload-isolation-type': 'firecracker' }).vm, {
    isRoot: true,
  })
  assert.deepEqual(wanted({ isolation: 'vm', root: 'true' }).vm, { isRoot: true })
  assert.deepEqual(wanted({ isolation: 'namespace', root: 'false' }), wanted({}))
  assert.throws(() => wanted({ isolation: 'host' }), { code: 'MESH0210' })
})

test('reapi: hints about persistent workers change nothing', () => {
  const hints = {
    persistentWorkerKey: 'b0a6',
    persistentWorkerProtocol: 'json',
    'recycle-runner': 'true',
  }
  assert.deepEqual(wanted({ ...hints, cpus: '2' }), wanted({ cpus: '2' }))
})

test('reapi: the properties of Siso and reclient are accepted, except another input root', () => {
  assert.deepEqual(
    wanted({ 'label:action_default': '1', 'cache-silo': 'a', 'reproxy-version': '1' }),
    wanted({}),
  )
  assert.throws(() => wanted({ InputRootAbsolutePath: '/src' }), /"\/src".*run this step locally/)
})
