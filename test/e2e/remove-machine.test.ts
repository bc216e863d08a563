/** Removing a machine keeps its pins, or says which ones it would lose. */
import assert from 'node:assert/strict'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { parseSetupArgs } from '../../src/node/program/setup/setup-flags.ts'
import { uninstall } from '../../src/node/program/setup/uninstall.ts'
import { succeed } from './bucket/bucket-mesh.ts'
import { checked } from './departures.ts'
import { joinRoot } from './join-root.ts'
import { openMesh, until, type Daemon } from './meshes.ts'

async function openFarm(t: TestContext, role = 'store,client') {
  await using stack = new AsyncDisposableStack()
  const mesh = stack.use(await openMesh(t))
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  await joinRoot(mesh, root, { name: 'box', role })
  const box = await mesh.start({ name: 'box', isProcess: true })
  const [desk, atBox] = [mesh.desk(root), mesh.desk(box)]
  await desk.untilReady('box')
  const pin = async (text: string): Promise<string> => {
    atBox.write('file', text)
    const cid = await succeed(atBox, 'put', 'file')
    await succeed(atBox, 'pin', cid, '--label', text)
    return cid
  }
  const kept = stack.move()
  return { root, box, desk, pin, [Symbol.asyncDispose]: () => kept.disposeAsync() }
}

/** An ordinary user's command, which leaves this machine's own service alone. */
function deleteData({ directory }: Daemon, ...more: readonly string[]): Promise<number> {
  const io = { cwd: '/', home: directory, hostname: 'a', isRoot: false, isTty: false }
  return uninstall(
    parseSetupArgs('uninstall', ['uninstall', '--delete-data', '--data', directory, ...more]),
    { io: { ...io, readFile: () => undefined }, env: {}, out() {}, err() {} },
  )
}

test('remove a machine: a drain hands its pins over, so its data may be deleted', async (t) => {
  await using farm = await openFarm(t)
  const { box, desk } = farm
  const cid = await farm.pin('release')
  await until('the drain to leave no pin', async () => {
    const { stderr } = await desk.mesh('drain', 'box')
    return !stderr.includes('--hand-over') || undefined
  })
  const revoked = await desk.mesh('nodes', 'revoke', 'box')
  assert.deepEqual([revoked.code, revoked.stderr.includes(cid)], [0, false])
  await box.stop()
  await deleteData(box)
  assert(!existsSync(box.directory))
  assert((await succeed(desk, 'pin')).includes(cid))
})

test('remove a machine: a pin that was not handed over is named, and keeps the data', async (t) => {
  await using farm = await openFarm(t)
  const { box, desk } = farm
  await farm.pin('old')
  assert((await checked(desk, 'box', '--hand-over')).isSafe)
  const cid = await farm.pin('new')
  await succeed(desk, 'nodes', 'revoke', 'box')
  await box.stop()
  await assert.rejects(deleteData(box), {
    code: 'MESH0604',
    hints: [
      'while the node runs and is a member, hand them over: mesh nodes check NODE --hand-over',
      'after a revocation, keep each by running this on a store node: mesh pin CID',
      'this node does not learn of that, so then (or to give the pins up) run: mesh-node uninstall --delete-data --force',
    ],
    message: new RegExp(`has 1 pin that no other node.*${cid} "new"$`, 's'),
  })
  assert(existsSync(join(box.directory, 'identity')))
  await deleteData(box, '--force')
  assert(!existsSync(box.directory))
})

test("remove a machine: a drain does not suggest a hand-over for a client's pin", async (t) => {
  await using farm = await openFarm(t, 'client')
  await farm.pin('release')
  const { stderr } = await farm.desk.mesh('drain', 'box')
  assert.match(stderr, /run on a store node for each: mesh pin CID/)
  assert.doesNotMatch(stderr, /--hand-over/)
})

test('remove a machine: a node that does not answer is revoked all the same', async (t) => {
  await using farm = await openFarm(t)
  const { box, desk } = farm
  await farm.pin('release')
  process.kill(box.pid, 'SIGSTOP')
  const { code, stderr } = await desk.mesh('nodes', 'revoke', 'box')
  await box.kill()
  assert.equal(code, 0)
  assert.match(stderr, /box may have pins that no other node has/)
})
