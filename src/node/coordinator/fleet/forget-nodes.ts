/** `mesh nodes forget`: removes retired nodes from the list, and frees the names of revoked ones. */
import { MeshError } from '../../../base/errors.ts'
import { spellingSuggestions } from '../../../base/spelling-suggestions.ts'
import type { ForgetNodeRequest } from '../../../wire/api/api.ts'
import { type ForgetNodeResponse } from '../../../wire/api/api.ts'
import type { MembersApi } from './members-api.ts'
import type { SchedulerDriver } from '../driver/driver.ts'
import { callerNameOf, type UserCall } from '../calls/user-call.ts'

/** Removes the offline nodes with this name. Throws MESH0601 if it is unknown, and MESH0604 for a connected node. */
export async function forgetNodes(
  driver: SchedulerDriver,
  members: Pick<MembersApi, 'forget' | 'has'>,
  { name }: ForgetNodeRequest,
  call: UserCall,
): Promise<ForgetNodeResponse> {
  const { nodes } = driver.scheduler
  const known = [...nodes.values()]
  const meant = known.filter(({ peerId, record }) => record.name === name || peerId === name)
  const isBelow = driver.scheduler.records().some((record) => record.name === name)
  if (meant.length === 0 && !isBelow) {
    // A node below a relay soon drops off the list when offline, but may still be a member.
    if (await members.forget([name])) {
      if (members.has(name)) return { nodes: [name], members: [name] }
      await endDrains(driver, [name], callerNameOf(call))
      return { nodes: [name], members: [] }
    }
    const [close] = spellingSuggestions(
      name,
      known.map(({ record }) => record.name),
    )
    throw new MeshError('MESH0601', `there is no node ${JSON.stringify(name)}`, {
      hints: [close === undefined ? 'list them: mesh nodes' : `did you mean "${close}"?`],
    })
  }
  const away = meant.filter(({ connected }) => !connected)
  if (away.length === 0)
    throw new MeshError('MESH0604', `${name} is connected, and would be listed again at once`, {
      hints: [
        `let it finish and take nothing new: mesh drain ${name}`,
        `revoke it: mesh nodes revoke ${name}`,
      ],
    })
  await driver.applyDurably({ type: 'forget', peerIds: away.map(({ peerId }) => peerId) })
  if (away.some(({ peerId }) => nodes.has(peerId)))
    throw new MeshError('MESH0604', `the leases of ${name} have not expired yet`, {
      hints: ['try again in half a minute'],
    })
  const names = away.map(({ record }) => record.name)
  await members.forget(names)
  const staying = away.filter(({ peerId }) => members.has(peerId))
  const kept = new Set(staying.map(({ record }) => record.name))
  await endDrains(
    driver,
    names.filter((one) => !kept.has(one)),
    callerNameOf(call),
  )
  return { nodes: names, members: staying.map(({ record }) => record.name) }
}

/** Ends the drains of removed nodes, so that they do not apply to a new node with the same name. */
export async function endDrains(
  driver: SchedulerDriver,
  names: readonly string[],
  by: string,
): Promise<void> {
  const { nodes, drains } = driver.scheduler
  const present = new Set([...nodes.values()].map(({ record }) => record.name))
  for (const { selector } of drains.active())
    if (names.includes(selector) && !present.has(selector))
      await driver.applyDurably({ type: 'lever', lever: { kind: 'undrain', selector }, by })
}
