/** Build events at two endpoints. test/clients/build-events.ts runs the real Bazel. */
import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { test } from 'node:test'
import { STATUS } from '../../../src/gateway/grpc/status.ts'
import type { RequestView } from '../../../src/wire/api/api.ts'
import { refOfBytes } from '../../../src/wire/core/digest.ts'
import { decodeTree } from '../../../src/wire/core/tree.ts'
import { BuildTargets, TargetDetail } from '../../../src/wire/jobs/build-events.ts'
import {
  commandLine,
  completed,
  failedAttempt,
  fileSet,
  finished,
  metrics,
  printed,
  publish,
  started,
  streamOf,
} from '../../gateway/bes/events.ts'
import { filesWith } from '../../support/files-with.ts'
import { lacks } from '../../support/needs.ts'
import { CacheClient, makeToken, order, send } from '../caches/cache-client.ts'
import { openTwoEndpoints } from '../caches/two-endpoints.ts'
import { until } from '../meshes.ts'

test('build events: two endpoints', { skip: lacks('openssl', 'nginx') }, async (t) => {
  const { mesh, root, a, b, origin, ca, pass, clientAt, requests } = await openTwoEndpoints(t)
  const { text: token } = await makeToken(root, { name: 'ci', mayWrite: true })
  const get = (path: string) => send(`http://mesh/${path}`, { socketPath: root.file.socket })
  const textOf = async (id: string, part: string): Promise<string> =>
    String((await get(`api/requests/${id}/${part}`)).body)
  const endOf = (id: string): Promise<RequestView> =>
    until('the verdict', async () =>
      (await requests()).find(({ name, endedAt }) => name.endsWith(id) && endedAt !== null),
    )

  await t.test(
    'a broken stream is resent to the other endpoint, without credentials being stored',
    async () => {
      const id = randomUUID()
      const stream = streamOf(id, [
        printed('early s3cr3t-in-env\n'),
        ...commandLine(
          ['--test_env=DB_PASSWORD=s3cr3t', '-k'],
          [
            '--client_env=NPM_TOKEN=s3cr3t-in-env',
            '--client_env=OTHER=s3cr3t',
            '--client_env=GIT_BRANCH=topic',
            '--default_override=1:build=--bes_header=Authorization=Bearer s3cr3t-in-rc',
          ],
        ),
        printed('split s3cr3t-'),
        printed('in-rc https://ann:s3cr3t@host/x\n[1 / 2]\n'),
        finished(3),
        printed('\r\x1b[1A\x1b[K\x1b[31mlate\x1b[0m'),
      ])
      assert.deepEqual(await publish(clientAt(a, token).grpc, stream.slice(0, 4)), {
        status: STATUS.aborted,
        acks: [],
      })
      assert.deepEqual(await publish(clientAt(b, token).grpc, stream), {
        status: STATUS.ok,
        acks: [1, 2, 3, 4, 5, 6, 7, 8],
      })
      assert.deepEqual((await publish(clientAt(a, token).grpc, stream.slice(6))).acks, [7, 8])
      const { state, user, build } = await endOf(id)
      assert.deepEqual([state, build?.verdict?.exit, (await requests()).length], ['failed', 3, 1])
      assert.equal(user, 'token:ci')
      assert.deepEqual(build?.details, {
        command: 'bazel --test_env=DB_PASSWORD=<redacted> -k',
        branch: 'topic',
      })
      assert.equal(
        await textOf(id, 'console'),
        'early <redacted>\nsplit <redacted> https://<redacted>@host/x\nlate',
      )
      assert.deepEqual(filesWith('s3cr3t-in', mesh.directory), [])
    },
  )

  await t.test(
    'a reused invocation id is another build, but a repeated stream is not',
    async () => {
      const id = randomUUID()
      for (const [seconds, exit] of [
        [100, 1],
        [200, 0],
        [200, 0],
      ] as const)
        await publish(
          clientAt(a, token).grpc,
          streamOf(id, [started(seconds), printed(`at ${seconds}`), finished(exit)]),
        )
      const builds = await until('both verdicts', async () => {
        const named = (await requests()).filter(({ name }) => name.endsWith(id))
        return named[0]?.build?.verdict?.exit === 0 ? named : undefined
      })
      assert.deepEqual(
        await Array.fromAsync(builds, async (one) => [
          one.state,
          one.build?.verdict?.exit,
          await textOf(one.id, 'console'),
        ]),
        [
          ['done', 0, 'at 200'],
          ['failed', 1, 'at 100'],
        ],
      )
      assert.equal(await textOf(id, 'console'), 'at 200')
    },
  )

  await t.test('a build without jobs has the counts of Bazel', async () => {
    const id = randomUUID()
    const rows = {
      total: 31,
      internal: 16,
      'disk cache hit': 8,
      'remote cache hit': 4,
      worker: 2,
      local: 1,
    }
    await publish(clientAt(a, token).grpc, streamOf(id, [finished(0), metrics(rows)]))
    await endOf(id)
    assert.deepEqual(JSON.parse(await textOf(id, 'report')).counts, {
      localHit: 0,
      remoteHit: 4,
      remote: 0,
      local: 3,
      failed: 0,
    })
  })

  await t.test('an unknown token and a gap in the sequence are refused', async () => {
    const stream = streamOf(randomUUID(), [printed('a'), finished(0)])
    assert.equal(
      (await publish(clientAt(a, `${token}x`).grpc, stream)).status,
      STATUS.unauthenticated,
    )
    assert.equal(
      (await publish(clientAt(a).grpc, stream.toSpliced(1, 1))).status,
      STATUS.invalidArgument,
    )
  })

  await t.test('limits and malformed events leave notes, and keep the verdict', async () => {
    const id = randomUUID()
    const mebibyte = `${'x'.repeat(1023)}\n`.repeat(1024)
    const stream = streamOf(id, [
      Uint8Array.of(0xff),
      ...Array.from({ length: 1_024 }, () => printed('')),
      printed(mebibyte.repeat(17)),
      ...Array.from({ length: 17 }, () => printed(mebibyte)),
      finished(0),
    ])
    assert.equal((await publish(clientAt(a).grpc, stream)).acks.length, stream.length)
    assert.equal((await endOf(id)).state, 'done')
    assert.match(await textOf(id, 'targets'), /malformed.*too large.*cut short at 16 MiB/)
  })

  await t.test(
    'a cache token publishes only files of its cache, and its logs outlive the cache and the endpoint',
    async () => {
      const id = randomUUID()
      const [logBytes, foreignBytes] = [Buffer.from('expected 1'), Buffer.from('of a member')]
      const [log, foreign] = [refOfBytes(logBytes), refOfBytes(foreignBytes)]
      await new CacheClient(b.file.http, { token }).put(`cas/${log.digest}`, logBytes)
      await clientAt(a, pass).put(foreignBytes)
      await publish(
        clientAt(a, token).grpc,
        streamOf(id, [
          fileSet('inner', { foreign }),
          ...Array.from({ length: 2_000 }, (_, at) => [
            fileSet(`${at}`, { log }, 'inner'),
            completed(`//:t${at}`, `${at}`),
          ]).flat(),
          completed('//:broken'),
          failedAttempt('//:t1999', { 'test.log': log }),
          finished(1),
        ]),
      )
      await until('the log to be kept', async () => {
        const tree = await get(`cas/${(await endOf(id)).build?.events?.digest}?fetch=1`)
        return tree.status === 200
          ? decodeTree(new Uint8Array(tree.body)).find(({ name }) => name === `log-${log.digest}`)
          : undefined
      })
      await order(root, 'caches/main/clear', {})
      await a.stop()
      assert.deepEqual(
        BuildTargets.parse(await order(root, `requests/${id}/targets?limit=1`)).targets,
        {
          counts: { built: 2_000, failed: 1 },
          matchCount: 2_001,
          rows: [{ label: '//:broken', status: 'failed' }],
        },
      )
      assert.deepEqual(
        TargetDetail.parse(await order(root, `requests/${id}/target?label=//:t1999`)).outputs,
        [{ name: 'log', blob: log }, { name: 'foreign' }],
      )
      assert.equal(await textOf(id, `file?label=//:t1999&digest=${log.digest}`), 'expected 1')
      assert.match(await textOf(id, `file?label=//:t1999&digest=${foreign.digest}`), /has no file/)
      // Newer Bazel uploads in the background, so an output may follow its event.
      await new CacheClient(b.file.http, { token }).put(`cas/${foreign.digest}`, foreignBytes)
      const url = `${origin}/api/requests/${id}/file?label=//:t1999&digest=${foreign.digest}`
      assert.deepEqual(
        (await send(url, { ca, headers: { authorization: `Bearer ${pass}` } })).body,
        foreignBytes,
      )
    },
  )
})
