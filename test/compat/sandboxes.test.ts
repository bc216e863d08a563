/** Workers of the last release and of this version show a job the same sandbox, and share their results. */
import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { test } from 'node:test'
import * as proto from '../../src/gateway/reapi/fields.ts'
import { encode, set } from '../../src/gateway/grpc/protobuf.ts'
import { NodeView } from '../../src/wire/api/api.ts'
import { openMesh, submitted, until, type Daemon } from '../e2e/meshes.ts'
import { invocationHeaders, RemoteClient } from '../gateway/reapi/remote-client.ts'
import { lacks } from '../support/needs.ts'
import { releasedPrograms } from './released.ts'

const SETUID = ': > file; chmod 4755 file; stat -c %a file'
/** Prints what the sandbox provides. If that changes, increment a number in src/wire/jobs/sandbox-revision.ts. */
const SURVEY = `umask; id; uname -n; env | grep -v -e ^MESH_ -e ^BUILDTOKEN | sort; cat /etc/passwd /etc/group /etc/hosts
stat -c '%n %A %u' /* /build/* /dev/* /etc/* /opt/* /sys/*/*/* 2>&1; :`

test('compat: workers of two versions run image jobs', { skip: lacks('cc') }, async (t) => {
  await using mesh = await openMesh(t)
  const worker = (name: string, parent: Daemon, programs?: string): Promise<Daemon> =>
    mesh.start({
      name,
      role: 'worker',
      parents: [parent],
      args: ['--feature', name],
      ...(programs && { programs }),
    })
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const relay = await mesh.start({ name: 'relay', role: 'relay,client', parents: [root] })
  const programs = await releasedPrograms()
  const [, now] = await Promise.all([worker('old', relay, programs), worker('now', root)])
  const desk = mesh.desk(root)
  await desk.untilReady('old', 'now')
  desk.write('extra/opt/word', 'word\n')
  const tools = 'sh stat id uname env grep sort chmod'.split(' ')
  await desk.mesh('image', 'capture', ...tools, '--name', 'base')
  await desk.mesh('image', 'put', 'extra', 'extra', '--system', 'any')
  const build = async (script: string, needs: object): Promise<string> => {
    const job = { builder: '/bin/sh', args: ['-c', `exec >$out; ${script}`], needs }
    desk.write('g.json', JSON.stringify({ mesh: 1, derivation: { job } }))
    const { jobs, state } = submitted(await desk.mesh('submit', 'g.json', '--json'))
    assert.equal(state, 'done')
    return `${desk.read('result/job').trim()} ${jobs.cached === 1 ? 'cached' : 'built'}`
  }
  const stop = async (name: string, daemon: Daemon): Promise<void> => {
    await daemon.stop()
    await until(`${name} to be offline`, async () => {
      const nodes = await desk.ask(NodeView.array(), '/api/nodes')
      return nodes?.every((node) => node.name !== name || node.state === 'lost') || undefined
    })
  }
  const modeOn = (features: string[]): Promise<string> =>
    build(SETUID, { image: ['extra', 'base'], features })
  /** Bazel's actions run in slots, where the worker computes the action's digest. */
  const assertActionIsCached = async (): Promise<void> => {
    const property = encode(
      set(proto.PLATFORM_PROPERTY.name, 'container-image'),
      set(proto.PLATFORM_PROPERTY.value, 'base'),
    )
    const action = [set(proto.ACTION.platform, encode(set(proto.PLATFORM.properties, [property])))]
    const script = `echo ${randomUUID()}`
    // The second client has another node, whose memory lacks the result.
    for (const node of [root, relay]) {
      await using client = new RemoteClient(node.file.http, invocationHeaders(randomUUID()))
      const ran = await client.run(script, { action })
      assert.partialDeepStrictEqual(ran, { status: 0, exitCode: 0, isCached: node === relay })
      await desk.untilRequest('recorded', ({ counts }) => counts.built + counts.cached === 1)
    }
  }

  await t.test('a result of one is a hit for the other', async () => {
    assert.equal(await modeOn(['old']), '4755 built')
    assert.equal(await modeOn(['now']), '4755 cached')
  })

  await t.test('a job sees the same files, devices and variables as before', async () => {
    for (const needs of [{ image: ['extra', 'base'] }, {}]) {
      const seenOn = (name: string) => build(`${SURVEY} # ${name}`, { ...needs, features: [name] })
      assert.equal(await seenOn('now'), await seenOn('old'))
    }
  })

  await t.test("Bazel's actions are cached if the old worker runs them", async () => {
    await stop('now', now)
    await assertActionIsCached()
  })
})
