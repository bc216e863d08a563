/** Expired certificates in a mesh that has nodes and data of 0.4, which renews none. */
import { symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { until } from '../../scripts/cluster.ts'
import { Site, type Machine } from '../e2e/absence/site.ts'
import { openMesh } from '../e2e/meshes.ts'
import { RELEASE_0_4, releasedPrograms } from './released.ts'

test('compat: an upgraded root renews only the certificates that expire after its upgrade', async (t) => {
  // The released programs run on the real clock, which is day 0.
  await using site = new Site(-40)
  await using mesh = await openMesh(t)
  const programs = await releasedPrograms(RELEASE_0_4)
  const startReleased = async (machine: Machine, ...args: string[]) => {
    const { name, address, http } = machine
    const command = ['run', '--name', name, '--listen', address, '--http', http]
    const daemon = await mesh.start({ name, programs, command, args })
    machine.env['MESH_SOCKET'] = daemon.file.socket
    return daemon
  }
  const root = await site.startRoot()
  const old = await site.join(root, 'old', '--role', 'client')
  const early = await site.join(root, 'early', '--role', 'client')
  for (const { name, data } of [root, old]) symlinkSync(data, join(mesh.directory, name))
  site.calendar.pass(40)
  await root.untilRenewed(root)

  const oldNode = await startReleased(old)
  await old.untilRefused(/the certificate of old ended/)
  await oldNode.stop()
  await old.start()
  await old.untilConnected()
  for (const machine of [old, root]) await machine.stop()

  const oldRoot = await startReleased(root, '--role', 'root,store')
  const file = join(early.home, 'token')
  await early.start('--join-token-file', file)
  await early.untilRefused(/the certificate of early ended/)
  writeFileSync(file, await root.token('--role', 'client'))
  await early.untilConnected()
  await early.stop()
  await oldRoot.stop()
  const lasting = await startReleased(root, '--role', 'root,store', '--certificate-life', '60d')
  const late = await site.join(root, 'late', '--role', 'client')
  const forgotten = await site.join(root, 'forgotten', '--role', 'client')
  await forgotten.start()
  await forgotten.untilConnected()
  await forgotten.stop()
  await until('the node to be forgotten', async () =>
    (await root.tryMesh('nodes', 'forget', 'forgotten')).code === 0 ? true : undefined,
  )
  await lasting.stop()

  site.calendar.pass(45)
  await root.start()
  site.calendar.pass(45)
  for (const machine of [early, late, forgotten]) await machine.start()
  await late.untilConnected()
  await forgotten.untilRefused(/ran mesh nodes forget/)
  await early.untilRefused(/it expired before the root was upgraded/)
})
