/** The way of a build's inputs and outputs: past the client's node, unless somebody reads them from it. */
import assert from 'node:assert/strict'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { Digests } from '../../src/wire/api/api.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { encodeTree } from '../../src/wire/core/tree.ts'
import { bytesOf, refOf } from '../contract/blob-store.ts'
import { memberClient, memberOf, ownClient } from '../node/nodes-here.ts'
import { openJobClient, scriptJob } from './job-client.ts'
import { openMesh, until, type Daemon } from './meshes.ts'
import { printed } from './roots/several-roots.ts'
import { NodePort } from '../../src/client/remote/node-port.ts'
import { WorkerAccess } from '../../src/wire/api/node-access.ts'
import { joinRoot } from './join-root.ts'

const blobOf = (hashed: Uint8Array, read = hashed) => ({
  ref: refOf(hashed),
  async *open() {
    yield read
  },
})

/** A job that copies its input, whose file had `hashed` and now has `read`. */
function copyJob(hashed: string, read = hashed) {
  const file = blobOf(Buffer.from(hashed), Buffer.from(read))
  const tree = blobOf(
    encodeTree([{ name: 'file', entry: { kind: 'file', ...file.ref, executable: false } }]),
  )
  const { derivation } = scriptJob(
    `copy-${sha256(hashed + read).slice(0, 8)}`,
    'cat $src/file >$out',
  )
  const src = { kind: 'entry', entry: { kind: 'dir', ...tree.ref } } as const
  return {
    derivation: { ...derivation, inputs: { src } },
    blobs: new Map([[tree.ref.digest, [file, tree]]]),
  }
}

const largeText = (tag: string): string => tag + Buffer.from(bytesOf(3_000_000)).toString('hex')

test('direct: the bytes of a build', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  await joinRoot(mesh, root, { name: 'w1', role: 'worker' })
  const ofAnn = { name: 'ann', role: 'client', parents: [root], isProcess: true }
  const [ann, bob, w1] = await Promise.all([
    mesh.start(ofAnn),
    mesh.start({ name: 'bob', role: 'client', parents: [root] }),
    mesh.start({ name: 'w1', cpus: 1, args: ['--isolation', 'host'] }),
  ])
  const desk = mesh.desk(root)
  await desk.untilReady('ann', 'bob', 'w1')
  const has = async ({ file }: Daemon, text: string): Promise<boolean> => {
    const client = await ownClient(t, { ready: file })
    return (
      (await client.send(Digests, 'POST', '/api/blobs/missing', [refOf(Buffer.from(text))]))
        .length === 0
    )
  }
  type Build = Awaited<ReturnType<typeof openJobClient>>
  const copy = async ({ jobs, textOf }: Build, text: string) => {
    const outcome = await jobs.run(copyJob(text), t.signal)
    assert.equal(outcome.name, copyJob(text).derivation.name, 'the job was submitted twice')
    assert((await textOf(outcome)) === text)
    return outcome
  }

  await t.test('inputs and outputs of any size bypass the node', async () => {
    await using build = await openJobClient(t, ann)
    await copy(build, 'small')
    const zeros = await build.textOf(await build.run('zeros', 'head -c 5000000 /dev/zero >$out'))
    assert.deepEqual(
      [zeros.length, await has(ann, 'small'), await has(ann, zeros)],
      [5_000_000, false, false],
    )
  })

  await t.test('a large input is uploaded when a worker asks for it, on each path', async () => {
    for (const [node, how] of [
      [ann, { name: 'stream' }],
      [ann, { name: 'node', reachesWorkers: false }],
      [ann, { name: 'durable', isResident: false }],
      [root, { name: 'store' }],
    ] as const) {
      await using build = await openJobClient(t, node, how)
      await copy(build, largeText(how.name))
    }
  })

  await t.test('a cache hit uploads nothing, and its download bypasses the node', async () => {
    const text = largeText('durable')
    await using single = await openJobClient(t, bob, { name: 'single', isResident: false })
    assert((await single.jobs.run(copyJob(text), t.signal)).cached)
    await using build = await openJobClient(t, bob, { name: 'colleague' })
    assert((await copy(build, text)).cached)
    assert.equal(await has(bob, text), false)
  })

  await t.test(
    'a file that has changed since it was hashed fails its job, and is stored nowhere',
    async () => {
      await using build = await openJobClient(t, ann, { name: 'edits' })
      for (const [hashed, read] of [
        ['before', 'secret'],
        ['a longer text', 'short'],
      ] as const) {
        await assert.rejects(build.jobs.run(copyJob(hashed, read), t.signal), { code: 'MESH0502' })
        assert.deepEqual([await has(ann, read), await has(w1, read)], [false, false])
      }
      await copy(build, 'after')
    },
  )

  await t.test(
    'a job outlives the killed node, and a waiting one offers its input again',
    async () => {
      await using build = await openJobClient(t, ann, { name: 'restart', patienceMs: 120_000 })
      const gate = join(desk.directory, 'gate')
      const running = build.run(
        'gated',
        `echo >>${gate}.runs; until [ -e ${gate} ]; do sleep 0.1; done; echo done >$out`,
      )
      await until('its start', async () => existsSync(`${gate}.runs`) || undefined)
      const text = largeText('waiting')
      const waiting = build.jobs.run(copyJob(text), t.signal)
      await until('the next job', async () =>
        (await desk.jobs()).find(({ name }) => name === copyJob(text).derivation.name),
      )
      await ann.kill()
      await mesh.desk(await mesh.start(ofAnn)).untilReady('ann', 'w1')
      desk.write('gate', '')
      assert.deepEqual(
        [await build.textOf(await running), desk.read('gate.runs')],
        ['done\n', '\n'],
      )
      assert((await build.textOf(await waiting)) === text)
    },
  )

  await t.test('a member without a node sends direct jobs, until it is revoked', async () => {
    const client = await memberClient(t, await memberOf(t, { ready: root.file }, 'ci', 'client'))
    const build = await openJobClient(t, client, { name: 'runner' })
    const calls = t.mock.method(client, 'json')
    assert((await copy(build, 'of the runner')).blobs !== undefined)
    assert.deepEqual(
      calls.mock.calls
        .map(({ arguments: [, path] }) => path)
        .filter((path) => !path.startsWith('/api/requests/')),
      ['/api/direct-jobs/access'],
    )
    await copy(build, largeText('runner'))
    const access = WorkerAccess.parse(
      await calls.mock.calls.find(({ arguments: [, path] }) => path.endsWith('/access'))?.result,
    ).access
    const port = new NodePort(client.context.clock, access ?? assert.fail())
    const stream = (await port.openJobStream()) ?? assert.fail()
    await build.jobs.close({ isLast: true })
    await printed(desk, 'nodes', 'revoke', 'ci')
    assert.equal(await stream.receive(), undefined)
    assert.equal(await port.openJobStream(), undefined)
  })
})

test('direct: in a mesh with audits, the node has the inputs of a finished job', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({
    name: 'root',
    role: 'root,worker',
    args: ['--audit', '1%', '--isolation', 'host'],
  })
  const ann = await mesh.start({ name: 'ann', role: 'client', parents: [root] })
  await mesh.desk(root).untilReady('root', 'ann')
  await using build = await openJobClient(t, ann)
  const job = copyJob('audited')
  assert.notEqual((await build.jobs.run(job, t.signal)).blobs, undefined, 'the job was direct')
  const refs = [...job.blobs.values()].flat().map(({ ref }) => ref)
  const client = await ownClient(t, { ready: ann.file })
  assert.deepEqual(await client.send(Digests, 'POST', '/api/blobs/missing', refs), [])
})
