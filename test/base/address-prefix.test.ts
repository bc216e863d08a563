/** Grouping of IP addresses into networks for rate limiting. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { addressPrefixOf } from '../../src/base/address-prefix.ts'

const NETWORKS: readonly (readonly [string, string])[] = [
  ['192.0.2.1', '192.0.2.1'],
  ['::ffff:192.0.2.1', '192.0.2.1'],
  ['2001:db8:1:2:3:4:5:6', '2001:db8:1:2'],
  ['2001:db8:1:2::6', '2001:db8:1:2'],
  ['2001:db8::6', '2001:db8:0:0'],
  ['::1', '0:0:0:0'],
]
for (const [address, network] of NETWORKS)
  test(`address-prefix: for rate limiting, address ${address} belongs to network ${network}`, () => {
    assert.equal(addressPrefixOf(address), network)
  })
