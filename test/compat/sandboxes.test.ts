/** Workers whose sandboxes show an image differently share no results. Its files have mode 444 in 0.3, and 644 later. */
import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { test } from 'node:test'
import * as proto from '../../src/gateway/reapi/fields.ts'
import { encode, set } from '../../src/gateway/grpc/protobuf.ts'
import { NodeView } from '../../src/wire/api/api.ts'
import { freePort, openMesh, submitted, tcp, until, type Daemon } from '../e2e/meshes.ts'
import { invocationHeaders, RemoteClient } from '../gateway/reapi/remote-client.ts'
import { lacks } from '../support/needs.ts'
import { RELEASE_0_3, RELEASE_0_4, releasedPrograms } from './released.ts'

const MODE = 'stat -c %a /opt/word'
const SETUID = ': > file; chmod 4755 file; stat -c %a file'
/** Prints what the sandbox provides. If that changes, increment a number in src/wire/jobs/sandbox-revision.ts. */
const SURVEY = `umask; id; uname -n; env | grep -v -e ^MESH_ -e ^BUILDTOKEN | sort; cat /etc/passwd /etc/group /etc/hosts
stat -c '%n %A %u' /* /build/* /dev/* /etc/* /opt/* /sys/*/*/* 2>&1; :`

test(
  'compat: workers of three versions run image jobs',
  { timeout: 240_000, skip: lacks('cc') },
  async (t) => {
    await using mesh = await openMesh(t)
    const [of03, of04] = [await releasedPrograms(RELEASE_0_3), await releasedPrograms(RELEASE_0_4)]
    const options = { name: 'root', role: 'root,store', listen: tcp(await freePort()) }
    const worker = (name: string, parent: Daemon, programs?: string): Promise<Daemon> =>
      mesh.start({
        name,
        role: 'worker',
        parents: [parent],
        args: ['--feature', name],
        ...(programs && { programs }),
      })
    let root = await mesh.start({ ...options, programs: of04 })
    const [w3, now] = await Promise.all([worker('w3', root, of03), worker('now', root)])
    const desk = mesh.desk(root)
    await desk.untilReady('w3', 'now')
    desk.write('extra/opt/word', 'word\n')
    await desk.mesh(
      'image',
      'capture',
      ...'sh stat id uname env grep sort'.split(' '),
      '--name',
      'base',
    )
    await desk.mesh('image', 'put', 'extra', 'extra', '--system', 'any')
    const build = async (script: string, needs: object): Promise<string> => {
      const job = { builder: '/bin/sh', args: ['-c', `exec >$out; ${script}`], needs }
      desk.write('g.json', JSON.stringify({ mesh: 1, derivation: { job } }))
      const { jobs, state } = submitted(await desk.mesh('submit', 'g.json', '--json'))
      assert.equal(state, 'done')
      return `${desk.read('result/job').trim()} ${jobs.cached === 1 ? 'cached' : 'built'}`
    }
    const untilOffline = (name: string) =>
      until(`${name} to be offline`, async () => {
        const nodes = await desk.ask(NodeView.array(), '/api/nodes')
        return nodes?.every((node) => node.name !== name || node.state === 'lost') || undefined
      })
    const modeOn = (features: string[], salt = ''): Promise<string> =>
      build(`${MODE} # ${salt}`, { image: ['extra', 'base'], features })
    /** Bazel's actions run in slots, where the worker computes the action's digest. */
    const assertActionIsCached = async (): Promise<void> => {
      const property = encode(
        set(proto.PLATFORM_PROPERTY.name, 'container-image'),
        set(proto.PLATFORM_PROPERTY.value, 'base'),
      )
      const action = [
        set(proto.ACTION.platform, encode(set(proto.PLATFORM.properties, [property]))),
      ]
      const script = `echo ${randomUUID()}`
      // The second client has another node, whose memory lacks the result.
      for (const node of [root, relay]) {
        await using client = new RemoteClient(node.file.http, invocationHeaders(randomUUID()))
        const ran = await client.run(script, { action })
        assert.partialDeepStrictEqual(ran, { status: 0, exitCode: 0, isCached: node === relay })
        await desk.untilRequest('recorded', ({ counts }) => counts.built + counts.cached === 1)
      }
    }

    assert.equal(await modeOn(['w3']), '444 built')
    assert.equal(await modeOn(['now']), '444 cached', 'the fault of a root of 0.4')
    assert.equal(await build('echo host', { features: ['w3'] }), 'host built')
    await root.stop()
    root = await mesh.start(options)
    const relay = await mesh.start({ name: 'relay', role: 'relay,client', parents: [root] })
    const w4 = await worker('w4', relay, of04)
    await desk.untilReady('w3', 'w4', 'now')

    await t.test('a result is a hit only for the sandbox that made it', async () => {
      assert.equal(await modeOn(['w4', 'writable-images']), '644 built')
      assert.equal(await modeOn(['now']), '644 built')
      assert.equal(await modeOn(['now']), '644 cached')
      assert.equal(await modeOn(['w3']), '444 built')
      assert.equal(await modeOn(['w3']), '444 cached')
      assert.equal(await modeOn(['writable-images']), '644 cached')
      assert.equal(await build('echo host', {}), 'host cached')
    })

    await t.test('a job sees the same files, devices and variables as in 0.4', async () => {
      for (const needs of [{ image: ['extra', 'base'] }, {}]) {
        const seenOn = (name: string) =>
          build(`${SURVEY} # ${name}`, { ...needs, features: [name] })
        assert.equal(await seenOn('now'), await seenOn('w4'))
      }
    })

    await t.test('the results of a sandbox end with its last worker', async () => {
      assert.equal(await modeOn(['w3'], 'last'), '444 built')
      await w3.stop()
      await untilOffline('w3')
      assert.equal(await modeOn([], 'last'), '644 built')
    })

    await t.test('a result with a dropped setuid bit is no hit for this version', async () => {
      const seenOn = (name: string) => build(SETUID, { image: ['extra', 'base'], features: [name] })
      assert.equal(await seenOn('w4'), '755 built')
      assert.equal(await seenOn('now'), '4755 built')
    })

    await t.test("Bazel's actions are cached, whichever version runs them", async () => {
      await now.stop()
      await assertActionIsCached()
      await w4.stop()
      await untilOffline('now')
      await worker('now', root)
      await desk.untilReady('now')
      await assertActionIsCached()
    })
  },
)
