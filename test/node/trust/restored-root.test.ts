/** Tests of replacing a lost root with a new machine, using only the exported authority key. */
import assert from 'node:assert/strict'
import { rename } from 'node:fs/promises'
import { test } from 'node:test'
import { z } from 'zod'
import { until } from '../../../scripts/cluster.ts'
import { identityDirectory } from '../../../src/node/process/identity.ts'
import { exportAuthority } from '../../../src/node/trust/authority-key.ts'
import { MemberView } from '../../../src/wire/api/members.ts'
import { machine } from '../machine-here.ts'
import { mesh, ownClient, startNode, tokenFrom } from '../nodes-here.ts'

test('restored-root: a new machine can import the key before or after its first start', async (t) => {
  const lost = await startNode(t, 'lost')
  const input = await exportAuthority(identityDirectory(lost.directory))
  const signs = /^this node signs for the mesh \w{4}-\w{4}\n$/
  const fresh = machine(t, { input })
  const told = await fresh.run('authority', 'import')
  assert.match(told, signs)
  assert.equal(await fresh.run('authority', 'export').then((text) => text.split('\n')[0]), input)

  const started = await startNode(t, 'started')
  const beside = machine(t, { input, data: started.directory })
  await assert.rejects(beside.run('authority', 'import'), {
    message:
      /^error\[MESH0105\]: .*\n.*\n {2}help: that node signs for another mesh: stop it, give it the key again, then start it\n/,
  })
  await started.stop()
  assert.equal(await beside.run('authority', 'import'), told)
})

test('restored-root: importing a key is refused on a member, and on a root that has members', async (t) => {
  const [lost, root] = [await startNode(t, 'lost'), await startNode(t, 'root')]
  const input = await exportAuthority(identityDirectory(lost.directory))
  const member = machine(t, { input })
  await member.join(await tokenFrom(t, root, ['worker']))
  await assert.rejects(member.run('authority', 'import'), {
    message:
      /^error\[MESH0604\]: .*: this node has joined the mesh \w{4}-\w{4}, and is not its root\n/,
  })
  await root.stop()
  const own = await exportAuthority(identityDirectory(root.directory))
  await assert.rejects(machine(t, { input, data: root.directory }).run('authority', 'import'), {
    message:
      /^error\[MESH0604\]: this node is the root of a mesh with 1 other member, arm-1 among them\n {2}help: give the key a data directory of its own: --data DIR\n/,
  })
  assert.equal(await exportAuthority(identityDirectory(root.directory)), own)
})

test('restored-root: members admitted by the old root are recognized and can be revoked by name', async (t) => {
  const lost = await startNode(t, 'lost')
  const [vm, ann] = [machine(t), machine(t)]
  await vm.join(await tokenFrom(t, lost, ['store']), '--name', 'vm-2')
  const input = await exportAuthority(identityDirectory(lost.directory))
  await lost.stop()
  const fresh = machine(t, { input })
  await fresh.run('authority', 'import')
  const root = await startNode(t, 'fresh', { prepare: (path) => rename(fresh.data, path) })
  const [address = ''] = root.ready.listen
  const old = await startNode(t, 'vm-2', {
    roles: 'store',
    flags: ['--parent', address],
    prepare: (path) => rename(vm.data, path),
  })
  const client = await ownClient(t, root)
  const peersOf = async (name: string): Promise<string[]> =>
    (await client.json(z.array(MemberView), '/api/members'))
      .filter((member) => member.name === name)
      .map(({ peerId }) => peerId)
  await until('vm-2 to be known', async () => (await peersOf('vm-2')).length === 1 || undefined)
  assert.deepEqual(await peersOf('vm-2'), [old.ready.peerId])

  assert.match(
    await ann.join(await tokenFrom(t, root, ['store']), '--name', 'vm-2'),
    /\njoined as store "vm-2-2" /,
  )
  const socket = { MESH_SOCKET: root.ready.socket }
  assert.match(await mesh(socket, 'nodes', 'revoke', 'vm-2'), /vm-2/)
  const members = await client.json(z.array(MemberView), '/api/members')
  const revoked = members.filter((member) => member.revoked !== undefined)
  assert.deepEqual(
    revoked.map(({ peerId }) => peerId),
    [old.ready.peerId],
  )
})
