/** A root, the cache `main`, and the endpoints `a` and `b` behind nginx. */
import { readFileSync } from 'node:fs'
import type { TestContext } from 'node:test'
import { CacheValidityStamp, RequestView } from '../../../src/wire/api/api.ts'
import { CreateBearerTokenResponse } from '../../../src/wire/api/members.ts'
import { invocationHeaders, RemoteClient } from '../../gateway/reapi/remote-client.ts'
import { certify } from '../../support/test-authority.ts'
import { joinRoot } from '../join-root.ts'
import { freePort, openMesh, until, type Daemon } from '../meshes.ts'
import { balance } from '../nginx.ts'
import { order, untilReplicas } from './cache-client.ts'

const hostOf = ({ file }: Daemon): string => new URL(file.http ?? '').host

/** `configure` returns the root's configuration file for the proxy's origin. Such a root can be reloaded. */
export async function openTwoEndpoints(
  t: TestContext,
  configure?: (origin: string) => Promise<string>,
) {
  const stack = new AsyncDisposableStack()
  t.after(() => stack.disposeAsync())
  const mesh = stack.use(await openMesh(t))
  const tls = certify(mesh.directory, '127.0.0.1')
  const port = await freePort()
  const origin = `https://127.0.0.1:${port}`
  const root = await mesh.start({
    name: 'root',
    role: 'root',
    ...(configure && { isProcess: true, args: ['--config', await configure(origin)] }),
  })
  await Promise.all(['a', 'b'].map((name) => joinRoot(mesh, root, { name, role: 'store,client' })))
  const startEndpoint = (name: string): Promise<Daemon> =>
    mesh.start({ name, args: ['--endpoint-plain', '--http-url', origin], isProcess: name === 'a' })
  const [a, b] = await Promise.all([startEndpoint('a'), startEndpoint('b')])
  stack.use(await balance(mesh.directory, { port, endpoints: [hostOf(a), hostOf(b)], tls }))
  await order(root, 'caches/main', {})
  await untilReplicas(root, 'a', 'b')
  const { pass } = CreateBearerTokenResponse.parse(await order(root, 'passes', { ttlMs: 600_000 }))
  return {
    mesh,
    root,
    a,
    b,
    origin,
    tls,
    pass,
    startEndpoint,
    ca: readFileSync(tls.authority),
    requests: async () => RequestView.array().parse(await order(root, 'requests')),
    startWorker: async (name = 'w1'): Promise<Daemon> => {
      await joinRoot(mesh, root, { name, role: 'worker' })
      const worker = await mesh.start({ name, listen: 'none', cpus: 2 })
      await mesh.desk(root).untilReady(name)
      // Wait for the worker's first file scan: earlier results do not record the state of its files.
      await until(
        'the scan of the worker',
        async () =>
          (CacheValidityStamp.parse(await order(root, 'cache-stamp')).hosts?.length ?? 0) > 1 ||
          undefined,
      )
      return worker
    },
    /** All of these clients belong to one invocation. */
    clientAt: ({ file }: Daemon, token = pass, instance = ''): RemoteClient => {
      const client = new RemoteClient(file.http ?? '', {
        ...invocationHeaders('one'),
        authorization: `Bearer ${token}`,
      })
      client.grpc.session.on('error', () => undefined)
      client.instance = instance
      return stack.use(client)
    },
  }
}
