/** Calls every route and gRPC method as a non-member, as another member, and as the request's submitter. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { SignedHttpsTransport } from '../../src/client/remote/signed-https-transport.ts'
import { encode, Message, set } from '../../src/gateway/grpc/protobuf.ts'
import { STATUS } from '../../src/gateway/grpc/status.ts'
import * as m from '../../src/gateway/reapi/messages.ts'
import { METHOD_RIGHTS } from '../../src/gateway/reapi/method-rights.ts'
import { ROUTES } from '../../src/wire/routes/route-table.ts'
import { HANDLERS } from '../../src/node/coordinator/routes/handlers.ts'
import { JobView, RequestView } from '../../src/wire/api/api.ts'
import { framed } from '../gateway/reapi/grpc-client.ts'
import { CAS, RemoteClient } from '../gateway/reapi/remote-client.ts'
import { ask, contextOf, memberOf, startNode } from '../node/nodes-here.ts'
import { until } from './meshes.ts'
import { lacksSandbox } from '../support/namespaces.ts'
import * as proto from '../../src/gateway/reapi/fields.ts'

const PROXIED = { 'x-forwarded-for': '192.0.2.1' }
const SECRET = 'what-ann-printed'
const SERVICES = [
  CAS,
  `/${m.REAPI_PACKAGE}.ActionCache`,
  `/${m.REAPI_PACKAGE}.Execution`,
  `/${m.REAPI_PACKAGE}.Capabilities`,
  `/${m.OPERATIONS_SERVICE}`,
  '/google.bytestream.ByteStream',
  '/build.bazel.remote.asset.v1.Fetch',
]

test(
  "rights: every listener denies non-members and other members access to a user's request",
  { skip: lacksSandbox() },
  async (t) => {
    const root = await startNode(t, 'root', { roles: 'root,store,worker' })
    const url = root.ready.http
    const passOf = async (
      name: string,
      role: 'client' | 'operator',
    ): Promise<Record<string, string>> => {
      using route = await SignedHttpsTransport.open(
        contextOf(),
        await memberOf(t, root, name, role),
        new URL(root.https),
      )
      return { authorization: `Bearer ${route.pass(3600_000, null)}` }
    }
    const [ann, bob, operator] = [
      await passOf('ann', 'client'),
      await passOf('bob', 'client'),
      await passOf('olga', 'operator'),
    ]
    // This process has the user of the node, so a stranger has to come through a proxy, or show a wrong token.
    const strangers = [PROXIED, { authorization: 'Bearer wrong' }]
    const call = (headers: Record<string, string>, method: string, path: string, body?: unknown) =>
      ask(`${url}${path}`, {
        method,
        headers: {
          ...headers,
          ...(method === 'GET' ? {} : { 'content-type': 'application/json' }),
        },
        ...(method === 'GET' ? {} : { body: JSON.stringify(body ?? {}) }),
      })

    await using annsClient = new RemoteClient(url, ann)
    await using bobsClient = new RemoteClient(url, bob)
    const action = await annsClient.action(`echo ${SECRET} | tee o`, { outputs: ['o'] })
    const built = await annsClient.execute(action)
    const failed = await annsClient.run(`echo ${SECRET}; exit 1`)
    const waitingAction = await annsClient.action(`echo ${SECRET}`, {
      action: [
        set(
          proto.ACTION.platform,
          encode(
            set(proto.PLATFORM.properties, [
              encode(
                set(proto.PLATFORM_PROPERTY.name, 'features'),
                set(proto.PLATFORM_PROPERTY.value, 'absent'),
              ),
            ]),
          ),
        ),
      ],
    })
    const stream = annsClient.grpc.session.request({
      ':method': 'POST',
      ':path': `/${m.REAPI_PACKAGE}.Execution/Execute`,
      ...ann,
    })
    stream
      .on('error', () => undefined)
      .end(framed(encode(set(proto.EXECUTE_REQUEST.actionDigest, waitingAction))))
    const waiting = await new Promise<string>((resolve) =>
      stream.on('data', (bytes: Buffer) =>
        resolve(
          new Message(bytes.subarray(5, 5 + bytes.readUInt32BE(1))).get(proto.OPERATION.name),
        ),
      ),
    )
    const jobs = JobView.array().parse(JSON.parse((await call(ann, 'GET', '/api/jobs')).text))
    const requestOf = async (id: string) =>
      RequestView.parse(JSON.parse((await call(ann, 'GET', `/api/requests/${id}`)).text))
    const { outputs } = await requestOf(built.name)
    const secrets = [
      SECRET,
      ...[action, waitingAction].map((digest) => m.blobRefOfDigest(new Message(digest)).digest),
      ...jobs.flatMap(({ attempts }) => attempts.map((attempt) => attempt.action)),
      ...Object.values(outputs).flatMap(
        (made) => JSON.stringify(made).match(/[0-9a-f]{64}/g) ?? [],
      ),
      (await requestOf(failed.name)).failures[0]?.kept ?? assert.fail('nothing is kept'),
    ]

    const streams = [
      'GET /api/jobs/{id}/log',
      ...['events', 'targets', 'target', 'file', 'console'].map(
        (part) => `GET /api/requests/{id}/${part}`,
      ),
    ]
    for (const name of [...Object.keys(HANDLERS), ...streams]) {
      const needs = ROUTES.get(name)?.needs
      const [method = '', pattern = ''] = name.split(' ')
      const ids = pattern.startsWith('/api/requests/{id}')
        ? [built.name, failed.name, waiting]
        : pattern.startsWith('/api/jobs/{id}')
          ? jobs.map(({ id }) => id)
          : ['nothing']
      for (const id of ids) {
        const path = pattern.replace('{id}', id)
        for (const stranger of strangers)
          assert.equal((await call(stranger, method, path)).status, 403, `stranger: ${name}`)
        const { status, text } = await call(bob, method, path)
        for (const secret of secrets)
          assert(!text.includes(secret), `${name} shows ${secret}: ${text}`)
        if (needs !== 'read' && needs !== 'steer') continue
        assert.equal(status, 403, `bob: ${name}: ${text}`)
        const isOver = id !== waiting && id !== jobs.find(({ request }) => request === waiting)?.id
        if (isOver) assert.notEqual((await call(ann, method, path)).status, 403, `ann: ${name}`)
        if (isOver && method === 'POST')
          await until('a retry to end', async () =>
            (await requestOf(failed.name)).endedAt === null ? undefined : true,
          )
      }
    }

    for (const stranger of strangers) {
      await using client = new RemoteClient(url, stranger)
      for (const method of Object.keys(METHOD_RIGHTS)) {
        const answers = await Promise.all(
          SERVICES.map((service) => client.grpc.call(`${service}/${method}`, encode())),
        )
        const [served, ...others] = answers
          .map(({ status }) => status)
          .filter((status) => status !== STATUS.unimplemented)
        assert(
          others.length === 0 &&
            (served === STATUS.unauthenticated || served === STATUS.permissionDenied),
          `${method}: ${served}`,
        )
      }
    }
    const named = (name: string): Uint8Array => encode(set(proto.GET_OPERATION_REQUEST.name, name))
    const [GET, WAIT, CANCEL] = [
      `/${m.OPERATIONS_SERVICE}/GetOperation`,
      `/${m.REAPI_PACKAGE}.Execution/WaitExecution`,
      `/${m.OPERATIONS_SERVICE}/CancelOperation`,
    ]
    for (const name of [built.name, waiting])
      for (const method of [GET, WAIT, CANCEL])
        assert.equal(
          (await bobsClient.grpc.call(method, named(name))).status,
          STATUS.permissionDenied,
          method,
        )
    assert.equal((await requestOf(waiting)).endedAt, null)
    await using operatorsClient = new RemoteClient(url, operator)
    for (const client of [annsClient, operatorsClient])
      for (const method of [GET, WAIT])
        assert(
          Buffer.concat((await client.grpc.call(method, named(built.name))).messages).includes(
            SECRET,
          ),
          method,
        )
    assert.equal((await annsClient.grpc.call(CANCEL, named(waiting))).status, STATUS.ok)
    await until('the cancel', async () =>
      (await requestOf(waiting)).state === 'cancelled' ? true : undefined,
    )

    // nix/clients.test.ts asks for a real log as each of the three.
    for (const path of ['/nix/log/x.drv', '/guix/log/x.drv', `/logs/${jobs[0]?.id}`])
      assert([401, 403].includes((await call(PROXIED, 'GET', path)).status), path)
  },
)
