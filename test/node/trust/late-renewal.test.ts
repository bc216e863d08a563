/** The migration of stored members that lack a decision about renewal after expiry. */
import assert from 'node:assert/strict'
import { rm } from 'node:fs/promises'
import { test } from 'node:test'
import { lateRenewalObstacle, upgradedMembers } from '../../../src/node/trust/late-renewal.ts'
import { ManualClock } from '../manual-clock.ts'
import { memberOf, registrarOf, rootOf } from './meshes.ts'

const DAY_MS = 24 * 3600_000

test('late renewal: of the members that 0.4 has stored, only those that expire after the upgrade return', async (t) => {
  const clock = new ManualClock()
  const root = await rootOf({ clock })
  await using trust = root.trust
  t.after(() => rm(root.directory, { recursive: true }))
  for (const name of ['early', 'late', 'forgotten']) {
    const member = await memberOf(root, { name, clock })
    await member.trust[Symbol.asyncDispose]()
    await rm(member.directory, { recursive: true })
    if (name === 'early') clock.step(20 * DAY_MS)
  }
  clock.step(15 * DAY_MS)
  const stored = registrarOf(trust)
    .members.filter(({ name }) => name !== 'root')
    .map((member) => ({ ...member, lateRenewal: undefined }))
  const at = new Date(clock.wallMs()).toISOString()
  const forget = { at, by: 'root', did: 'forget', to: '', note: '{"name":"forgotten"}' }
  const upgrade = { nowWallMs: clock.wallMs(), restoredAtWallMs: 0 }
  const upgraded = await upgradedMembers(stored, upgrade, { read: async () => [forget] })

  const later = { ...upgrade, nowWallMs: upgrade.nowWallMs + 45 * DAY_MS, graceMs: 365 * DAY_MS }
  assert.deepEqual(
    Object.fromEntries(upgraded.map((member) => [member.name, lateRenewalObstacle(member, later)])),
    {
      early: 'it expired before the root was upgraded',
      late: undefined,
      forgotten: 'an operator ran mesh nodes forget for the member',
    },
  )
})
