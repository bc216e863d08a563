/** Connection error messages, which should name each address once. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { connectErrorText, withoutAddress } from '../../src/base/connect-error-text.ts'

test('connect-error-text: the dialled address is removed from the reason', () => {
  const told = 'connection error 10.0.0.7:7421: connect ECONNREFUSED 10.0.0.7:7421'
  assert.equal(connectErrorText(new Error(told), '/ip4/10.0.0.7/tcp/7421'), 'connect ECONNREFUSED')
  assert.equal(
    connectErrorText(new Error('connect ECONNREFUSED ::1:7420'), 'https://[::1]:7420/'),
    'connect ECONNREFUSED',
  )
  assert.equal(
    connectErrorText(
      new Error('connect ENETUNREACH fd00::7:7420 - Local (:::0)'),
      'https://[fd00::7]:7420/',
    ),
    'connect ENETUNREACH',
  )
  // Keep the IP address if a host name was dialled.
  assert.equal(
    connectErrorText(new Error(told), '/dns4/root.lan/tcp/7421'),
    'connect ECONNREFUSED 10.0.0.7:7421',
  )
  assert.equal(connectErrorText(new Error('no answer within 5 s'), 'x'), 'no answer within 5 s')
})

test('connect-error-text: a leading address is stripped, with or without its peer ID', () => {
  const address = '/ip4/10.0.0.7/tcp/7421/p2p/12D3KooW'
  for (const begin of [`${address}: `, '/ip4/10.0.0.7/tcp/7421: ', ''])
    assert.equal(withoutAddress(`${begin}connect: no`, address), 'connect: no')
  assert.equal(withoutAddress('a loop: root is below', address), 'a loop: root is below')
})
