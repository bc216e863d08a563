/** `mesh with` prints the link to a request whose state is that of the command, and which says where it comes from. */
import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { test } from 'node:test'
import { z } from 'zod'
import { RequestView } from '../../src/wire/api/api.ts'
import { finished, printed, publish, streamOf } from '../gateway/bes/events.ts'
import { connectTo } from '../gateway/reapi/grpc-client.ts'
import { lacks } from '../support/needs.ts'
import { send } from './caches/cache-client.ts'
import { shell, succeeds } from './compiles.ts'
import { freePort, openMesh, tcp, until } from './meshes.ts'

test(
  'with: a failed link fails the request, which has the commit and no credential',
  { skip: lacks('bash', 'gcc', 'make', 'git') },
  async (t) => {
    await using mesh = await openMesh(t)
    const root = await mesh.start({
      name: 'root',
      role: 'root,worker',
      args: ['--http-url', 'https://mesh.example'],
    })
    const desk = mesh.desk(await mesh.start({ name: 'dev', role: 'client', parents: [root] }))
    await desk.untilReady('root')
    desk.write('a.c', 'int no_main;\n')
    desk.write('Makefile', 'a: a.o\n')
    const { stdout: commit } = await succeeds(
      desk,
      `git init -qb topic && git remote add origin https://ann:s3@git.example/app &&
    git -c user.name=ann -c user.email=ann@git.example commit -qm first --allow-empty && git rev-parse HEAD`,
    )
    const { stderr } = await shell(desk, 'mesh make API_TOKEN=s3', {
      USER: 'ann',
      CI_JOB_URL: 'https://ci.example/7',
    })
    await succeeds(desk, 'mesh with -- true')
    const listed = async (filter: string) =>
      RequestView.array().parse(
        JSON.parse((await succeeds(desk, `mesh requests --json ${filter}`)).stdout),
      )
    const [request, ...others] = await listed(`--commit ${commit.slice(0, 7)} --command make`)
    assert(stderr.endsWith(`this build: https://mesh.example/requests/${request?.id}\n`), stderr)
    assert.deepEqual([request?.state, request?.counts.failed, others], ['failed', 0, []])
    assert.deepEqual(request?.build, {
      details: {
        command: "make 'API_TOKEN=<redacted>'",
        repository: 'https://<redacted>@git.example/app',
        commit: commit.trim(),
        branch: 'topic',
        user: 'ann',
        ciRun: 'https://ci.example/7',
      },
      verdict: { state: 'failed', exit: 2, text: 'make exited with 2' },
    })
    assert.deepEqual(
      [(await listed('--branch top*')).length, await listed('--branch top')],
      [2, []],
    )
    assert.equal(
      (await succeeds(desk, `mesh why --missed ${request?.id}`)).stdout,
      '1 compile: a.c\n  first compile of this object here\n',
    )
    const [empty] = await listed('--command true')
    assert.match((await shell(desk, `mesh why ${empty?.id}`)).stderr, /has no job on the mesh/)

    await shell(desk, 'rm a.o; mesh make a.o $DEPLOY_KEY CFLAGS="-DAPI_TOKEN=s3 -DK=$DEPLOY_KEY"', {
      DEPLOY_KEY: 'value-of-a-key',
    })
    const [last] = await listed('--command a.o')
    assert.doesNotMatch(JSON.stringify(last), /value-of/)
    assert.equal(
      (await succeeds(desk, `mesh why --missed ${last?.id}`)).stdout,
      '1 compile: a.c\n  options changed: -DAPI_TOKEN=<redacted>, -DK=<redacted> added\n',
    )
  },
)

test(
  'builds: a verdict from an outage of the root reaches it later',
  { skip: lacks('bash', 'gcc') },
  async (t) => {
    await using mesh = await openMesh(t)
    const ofRoot = { name: 'root', role: 'root', listen: tcp(await freePort()) }
    const root = await mesh.start({ ...ofRoot, isProcess: true })
    const dev = await mesh.start({ name: 'dev', role: 'worker', parents: [root] })
    const desk = mesh.desk(dev)
    await desk.untilReady('dev')
    desk.write('a.c', 'int a;\n')
    const building = shell(
      desk,
      `mesh with -- sh -c 'until [ -e gate ]; do sleep 0.1; done; gcc -c a.c'`,
    )
    await desk.untilRequest('opened', ({ build }) => build !== undefined)
    await root.kill()
    await mesh.advanceUntil(
      until('the node to coordinate itself', () => desk.ask(z.unknown(), '/api/totals')),
    )
    desk.write('gate', '')
    assert.equal((await building).code, 0)
    const local = await desk.untilRequest('done here', ({ build }) => build?.verdict?.exit === 0)
    assert(local.counts.total > 0)
    await using bazel = connectTo(dev.file.http ?? '')
    await publish(bazel, streamOf(randomUUID(), [printed('offline\n'), finished(3)]))

    const back = await mesh.start(ofRoot)
    for (const place of [mesh.desk(back), desk]) {
      const requests = await until('both verdicts', async () => {
        const all = await place.ask(RequestView.array(), '/api/requests')
        return all?.filter(({ endedAt }) => endedAt !== null).length === 2 ? all : undefined
      })
      assert.deepEqual(
        requests.map(({ state, build }) => `${state} ${build?.verdict?.exit}`).toSorted(),
        ['done 0', 'failed 3'],
      )
    }
    const { id } = await desk.untilRequest(
      'with events',
      ({ build }) => build?.events !== undefined,
    )
    assert.equal(
      String(
        (await send(`http://mesh/api/requests/${id}/console`, { socketPath: back.file.socket }))
          .body,
      ),
      'offline\n',
    )
  },
)
