/** The root removes ephemeral machines from its member registry. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { EphemeralMembers } from '../../../../src/node/coordinator/fleet/ephemeral-members.ts'
import { DrainView } from '../../../../src/wire/api/api.ts'
import { peerOf } from '../../../scheduler/samples.ts'
import { Bench } from '../../owner-bench.ts'
import { registrarOf, rootOf, tokenOf } from '../../trust/meshes.ts'

const HOUR_MS = 3600_000

test('ephemeral members: are forgotten with their nodes, or after being unseen for their lifetime', async () => {
  await using bench = await Bench.open()
  const { clock, owner } = bench
  await using trust = (await rootOf({ clock })).trust
  const registrar = registrarOf(trust)
  const { secret } = await tokenOf({ trust }, { tags: ['ephemeral-1h'], uses: 9 })
  for (const name of ['direct', 'below']) await registrar.join({ secret, name }, peerOf(name))
  const lasting = await tokenOf({ trust })
  await registrar.join({ secret: lasting.secret, name: 'lasting' }, peerOf('lasting'))
  const names = (): string[] => registrar.members.map(({ name }) => name)
  const members = new EphemeralMembers({ clock, driver: owner, registrar })

  bench.node('direct')
  await bench.call(DrainView, 'POST', '/api/nodes/drain', { selector: 'direct' })
  members.expect(peerOf('direct'))
  owner.apply({ type: 'node-down', peerId: peerOf('direct'), note: '' })
  clock.step(HOUR_MS / 2)
  await members.beat()
  assert.deepEqual(names(), ['below', 'direct', 'lasting', 'root'])
  owner.apply({ type: 'forget', peerIds: [peerOf('direct')] })
  await members.beat()
  assert.deepEqual(names(), ['below', 'lasting', 'root'])
  assert.deepEqual(owner.scheduler.drains.active(), [], 'the next machine of its name gets jobs')

  clock.step(HOUR_MS)
  await members.beat()
  assert.deepEqual(names(), ['lasting', 'root'])
  assert.notEqual(registrar.certificateOf(peerOf('below')), undefined, 'a result may still name it')
})
