/** The last release and this version in one mesh. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { openMesh } from '../e2e/meshes.ts'
import { checkActions, SMALL_LOGS } from '../gateway/reapi/action-cases.ts'
import { invocationHeaders, RemoteClient } from '../gateway/reapi/remote-client.ts'
import { LAST_RELEASE, releasedPrograms } from './released.ts'
import { checkStoredMesh } from './stored-mesh.ts'

const ofRelease = await releasedPrograms()

for (const old of ['root', 'worker', 'client'])
  test(`compat: a ${old} of the last release works with the other parts of this version`, async (t) => {
    await using mesh = await openMesh(t)
    await checkStoredMesh(mesh, LAST_RELEASE, { [old]: ofRelease })
  })

test('compat: a worker of the last release runs the actions of this version', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  await mesh.start({
    name: 'w1',
    role: 'worker',
    parents: [root],
    args: SMALL_LOGS,
    programs: ofRelease,
  })
  await using client = new RemoteClient(root.file.http ?? '')
  await checkActions(client)
})

for (const old of ['root', 'relay'])
  test(`compat: with a ${old} of the last release, each action of an invocation gets its own result`, async (t) => {
    await using mesh = await openMesh(t)
    const versionOf = (name: string) => (name === old ? { programs: ofRelease } : {})
    const root = await mesh.start({ name: 'root', role: 'root,store', ...versionOf('root') })
    const parent =
      old === 'root'
        ? root
        : await mesh.start({ name: 'relay', role: 'relay', parents: [root], programs: ofRelease })
    const [dev] = await Promise.all([
      mesh.start({ name: 'dev', role: 'client', parents: [parent] }),
      mesh.start({ name: 'w1', role: 'worker', parents: [root] }),
    ])
    await mesh.desk(dev).untilReady('w1')
    await using client = new RemoteClient(dev.file.http ?? '', invocationHeaders('old'))
    const codes = [0, 3, 0, 4]
    const all = await Promise.all(codes.map((code, at) => client.run(`echo ${at}; exit ${code}`)))
    assert.deepEqual(
      all.map(({ exitCode, stdout }) => [exitCode, stdout]),
      codes.map((code, at) => [code, `${at}\n`]),
    )
  })
