/** Tests of admitting peers that have no certificate. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { Config } from '../../../src/node/config/config.ts'
import { admitsWithoutCertificate } from '../../../src/node/trust/admission.ts'
import { signerOf } from '../../wire/samples.ts'

const { peerId } = signerOf('peer')
const OTHER = signerOf('other').peerId
/** An address on another machine. */
const AWAY = '/ip4/10.0.0.9/tcp/40000'

const isIn = (
  config: Partial<Pick<Config, 'allow' | 'parents'>>,
  options: { readonly hasJoined?: boolean } = {},
) =>
  admitsWithoutCertificate(
    { allow: 'loopback', parents: [], ...config },
    { peerId, address: AWAY },
    { hasJoined: options.hasJoined ?? false },
  )

test('admission: admits listed peers, or all peers if allow is any', async () => {
  assert(await isIn({ allow: 'any' }))
  assert(await isIn({ allow: [OTHER, peerId] }))
  assert(!(await isIn({ allow: [OTHER] })))
  assert(!(await isIn({ allow: [] })))
  assert(!(await isIn({ allow: 'loopback' })))
})

test('admission: a node that has not joined admits the peer id in its parent address', async () => {
  const parents = [`/ip4/10.0.0.7/tcp/7421/p2p/${peerId}`]
  assert(await isIn({ parents }))
  assert(!(await isIn({ parents: [`/ip4/10.0.0.7/tcp/7421/p2p/${OTHER}`] })))
  assert(!(await isIn({ parents: ['/ip4/10.0.0.7/tcp/7421'] })))
  assert(!(await isIn({ parents }, { hasJoined: true })), 'a member asks for a certificate')
})
