/** Tests of parsing power addresses. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { parsePowerAddress, controllerKeyOf } from '../../../src/node/power/power-address.ts'

test('power-address: parses the common formats', () => {
  assert.deepEqual(parsePowerAddress('ipmi:10.0.0.7'), {
    kind: 'ipmi',
    host: '10.0.0.7',
    port: 623,
  })
  assert.deepEqual(parsePowerAddress('ipmi:[fe80::1]:6230'), {
    kind: 'ipmi',
    host: '[fe80::1]',
    port: 6230,
  })
  for (const mac of ['52:54:00:AB:cd:ef', '52-54-00-ab-cd-ef', '5254.00ab.cdef', '525400abcdef'])
    assert.deepEqual(parsePowerAddress(`wol:${mac}`), {
      kind: 'wol',
      mac: '52:54:00:ab:cd:ef',
      host: '255.255.255.255',
      port: 9,
    })
  assert.deepEqual(parsePowerAddress('virsh:builder-1'), {
    kind: 'virsh',
    uri: 'qemu:///system',
    domain: 'builder-1',
  })
  assert.deepEqual(parsePowerAddress('virsh:qemu+ssh://lab/system#b'), {
    kind: 'virsh',
    uri: 'qemu+ssh://lab/system',
    domain: 'b',
  })
  assert.deepEqual(parsePowerAddress('fence:fence_apc@pdu'), {
    kind: 'fence',
    agent: 'apc',
    host: 'pdu',
    port: undefined,
    options: {},
  })
  assert.deepEqual(parsePowerAddress('fence:ipmilan@bmc:6230?lanplus=1&cipher=3'), {
    kind: 'fence',
    agent: 'ipmilan',
    host: 'bmc',
    port: 6230,
    options: { lanplus: '1', cipher: '3' },
  })
  assert.deepEqual(parsePowerAddress('redfish:bmc.lan'), {
    kind: 'redfish',
    url: 'https://bmc.lan/',
    fingerprint: undefined,
  })
  const fingerprint = 'AB:'.repeat(31)
  assert.deepEqual(parsePowerAddress(`redfish:https://bmc.lan#${fingerprint}AB`), {
    kind: 'redfish',
    url: 'https://bmc.lan/',
    fingerprint: 'ab'.repeat(32),
  })
})

test('power-address: addresses on the same power strip map to the same device', () => {
  assert.equal(
    controllerKeyOf(parsePowerAddress('fence:apc@pdu')),
    controllerKeyOf(parsePowerAddress('fence:apc_snmp@pdu')),
  )
  assert.notEqual(
    controllerKeyOf(parsePowerAddress('ipmi:a')),
    controllerKeyOf(parsePowerAddress('ipmi:b')),
  )
})

test('power-address: rejects text that could inject an option or a command', () => {
  for (const text of [
    ...['ipmi:-x', 'ipmi:', 'ipmi:a b', 'virsh:--help', 'virsh:qemu+ssh://h/s?command=/x#b'],
    ...['fence:../x@pdu', 'script:/usr/bin/id', 'script:../x', 'script:-x', 'wol:12:34'],
    ...['fence:apc@pdu?ssh_path=/x', 'fence:apc@pdu?password_script=x', 'fence:apc@pdu?ip=other'],
    ...['redfish:http://bmc.lan', 'redfish:https://u:p@bmc.lan', 'redfish:https://bmc#12', 'smoke'],
  ])
    assert.throws(() => parsePowerAddress(text), { code: 'MESH0002' }, text)
})
