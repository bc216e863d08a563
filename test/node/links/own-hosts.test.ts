/** The addresses that a machine advertises: only usable ones, best first. */
import assert from 'node:assert/strict'
import type { NetworkInterfaceInfo } from 'node:os'
import { test } from 'node:test'
import {
  externalAddressesOf,
  reachableHostsOf,
  parseDefaultRoutes,
} from '../../../src/node/links/own-hosts.ts'
import {
  dialMultiaddr,
  listenMultiaddrs,
  parseHostPort,
} from '../../../src/node/config/config-values.ts'

const address = (text: string, internal = false): NetworkInterfaceInfo => {
  const more = { netmask: '', mac: '', internal, cidr: null }
  return text.includes(':')
    ? { address: text, family: 'IPv6', scopeid: 0, ...more }
    : { address: text, family: 'IPv4', ...more }
}

const INTERFACES = {
  lo: [address('127.0.0.1', true), address('::1', true)],
  docker0: [address('172.17.0.1'), address('fe80::1')],
  eth0: [address('fe80::2'), address('2001:db8::7'), address('192.0.2.7')],
  usb0: [address('169.254.1.1')],
}

test("own-hosts: loopback and link-local addresses are omitted, and the default route's comes first", () => {
  assert.deepEqual(reachableHostsOf({ interfaces: INTERFACES, defaults: ['eth0'] }), [
    '192.0.2.7',
    '172.17.0.1',
    '2001:db8::7',
  ])
  assert.deepEqual(reachableHostsOf({ interfaces: { lo: INTERFACES.lo }, defaults: [] }), [])
})

test('own-hosts: default routes are parsed from /proc and sorted by metric', () => {
  const ipv4 = `Iface	Destination	Gateway 	Flags	RefCnt	Use	Metric	Mask		MTU	Window	IRTT
wlan0	00000000	0100000A	0003	0	0	600	00000000	0	0	0
eth0	00000000	010200C0	0003	0	0	100	00000000	0	0	0
docker0	000011AC	00000000	0001	0	0	0	0000FFFF	0	0	0
`
  const zeros = '0'.repeat(32)
  const ipv6 = `${zeros} 00 ${zeros} 00 fe800000000000000000000000000001 00000400 00000001 00000000 00000003 eth1
${zeros} 00 ${zeros} 00 ${zeros} ffffffff 00000001 00000000 00200200       lo
`
  assert.deepEqual(parseDefaultRoutes(ipv4, ipv6), ['eth0', 'wlan0', 'eth1'])
})

test('own-hosts: loopback is advertised only if there is no other address', () => {
  const same = (text: string): string => text
  assert.deepEqual(
    externalAddressesOf(['127.0.0.1', 'fe80::1', '10.0.0.2', '10.0.0.1'], same, ['10.0.0.1']),
    ['10.0.0.1', '10.0.0.2'],
  )
  assert.deepEqual(externalAddressesOf(['127.0.0.1'], same, []), ['127.0.0.1'])
})

test('addresses: HOST:PORT and multiaddr forms are parsed and converted', () => {
  const places: Record<string, [string, number]> = {
    '192.0.2.7:7421': ['192.0.2.7', 7421],
    'root.lan:7421': ['root.lan', 7421],
    '[::1]:7421': ['::1', 7421],
    ':7421': ['::', 7421],
    '/ip4/192.0.2.7/tcp/7421': ['192.0.2.7', 7421],
    '/dns4/root.lan/tcp/7421': ['root.lan', 7421],
  }
  for (const [text, [host, port]] of Object.entries(places))
    assert.deepEqual(parseHostPort(text), { host, port }, text)
  for (const text of ['', 'root.lan', '1.2.3:1', ':', '::1:7421', 'a:70000', '/ip4/1.2.3.4'])
    assert.equal(parseHostPort(text), undefined, text)
  assert.deepEqual(listenMultiaddrs(':7421'), ['/ip4/0.0.0.0/tcp/7421', '/ip6/::/tcp/7421'])
  assert.deepEqual(listenMultiaddrs('/ip6/::/tcp/7421'), ['/ip6/::/tcp/7421'])
  assert.deepEqual(listenMultiaddrs('none'), [])
  assert.equal(dialMultiaddr('root.lan:7421'), '/dns/root.lan/tcp/7421')
  assert.equal(dialMultiaddr('[::1]:7421'), '/ip6/::1/tcp/7421')
  assert.equal(dialMultiaddr(':7421'), '/dns/localhost/tcp/7421')
})
