/**
 * Real build tools on a machine without a daemon, each with nothing but the lines of `mesh cache setup`, a token, and
 * trust in the CA of the endpoints. The nodes are in another network namespace, and neither has a route to elsewhere.
 */
import assert from 'node:assert/strict'
import { execFileSync, spawnSync } from 'node:child_process'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { z } from 'zod'
import { lastJson, run, type Finished } from '../../scripts/cluster.ts'
import { CacheDetail } from '../../src/wire/caches/caches.ts'
import { Workplace } from '../cli/mesh-process.ts'
import { joinRoot } from '../e2e/join-root.ts'
import { mountTmpfs, openMesh, tcp, until, type Daemon } from '../e2e/meshes.ts'
import { openStar } from '../support/netns.ts'
import { PROGRAMS } from '../support/programs.ts'
import { certify } from '../support/test-authority.ts'
import { CACHE_CLIENTS, lacks } from '../support/needs.ts'
import { CACHE_TOOLS, type CacheTool, type Counts } from './cache-tools.ts'
import { balance } from '../e2e/nginx.ts'

const Settings = z.object({ file: z.string().nullable(), lines: z.array(z.string()) })
const Pass = z.object({ id: z.string(), pass: z.string() })
const PORTS = { e1: 7421, e2: 7422, small: 7423, front: 7424, absent: 7425, nginx: 7426 } as const
type EndpointName = keyof typeof PORTS

const QUIET = {
  TURBO_TELEMETRY_DISABLED: '1',
  TURBO_NO_UPDATE_NOTIFIER: '1',
  NX_DAEMON: 'false',
  NX_NO_CLOUD: 'true',
  GOTOOLCHAIN: 'local',
  GOPROXY: 'off',
  npm_config_update_notifier: 'false',
  NO_COLOR: '1',
}

interface Build {
  readonly cache: string
  readonly token: string
  /** Without it, `mesh cache setup` asks the root for an endpoint. */
  readonly at?: EndpointName
  readonly mayWrite: boolean
  /** Commands between the settings and the build. */
  readonly before?: string
}

/** The kernel still accepts connections for a node that is stopped. */
function freeze(...nodes: readonly Daemon[]): Disposable {
  const send = (signal: NodeJS.Signals): void => {
    for (const { pid } of nodes) process.kill(pid, signal)
  }
  send('SIGSTOP')
  return { [Symbol.dispose]: () => send('SIGCONT') }
}

async function tryTool(t: TestContext, client: CacheTool): Promise<void> {
  assert.equal(lacks('cache clients'), false)
  using star = openStar(1)
  await using mesh = await openMesh(t)
  const address = star.hubAddress(0)
  const { authority, certificate, key } = certify(mesh.directory, address)
  const startRoot = (): Promise<Daemon> =>
    mesh.start({ name: 'root', role: 'root,store', listen: tcp(7400), within: star.atHub })
  let root = await startRoot()
  const startEndpoint = (name: EndpointName): Promise<Daemon> =>
    mesh.start({
      name,
      within: star.atHub,
      args: [
        ...['--http', `${address}:${PORTS[name]}`, '--tls-cert', certificate, '--tls-key', key],
        ...(client.isPlain ? ['--endpoint-plain'] : []),
      ],
    })
  const startEndpoints = (): Promise<[Daemon, Daemon]> =>
    Promise.all([startEndpoint('e1'), startEndpoint('e2')])
  const admit = (name: EndpointName): Promise<void> =>
    joinRoot(mesh, root, { name, role: 'store', within: star.atHub })
  await Promise.all([admit('e1'), admit('e2')])
  let endpoints = await startEndpoints()
  const operator = mesh.desk(root)
  const order = async (...args: readonly string[]): Promise<string> => {
    const { code, stdout, stderr } = await operator.mesh(...args)
    assert.equal(code, 0, stderr)
    return stdout.trim()
  }
  const untilShown = (
    cache: string,
    what: string,
    is: (detail: CacheDetail) => boolean,
  ): Promise<CacheDetail> =>
    until(what, async () => {
      const detail = await operator.ask(CacheDetail, `/api/caches/${cache}`)
      return detail !== undefined && is(detail) ? detail : undefined
    })
  const untilOnline = (count: number): Promise<CacheDetail> =>
    untilShown(
      'main',
      `${count} endpoints`,
      ({ nodes }) => nodes.filter((node) => node.isEndpoint && node.isOnline).length === count,
    )
  const create = async (cache: string, ...limits: readonly string[]): Promise<Build> => {
    await order('cache', 'create', cache, ...limits)
    return {
      cache,
      token: await order('token', 'pass', '--cache', cache, '--write', '--name', 'ci'),
      at: 'e1',
      mayWrite: true,
    }
  }
  const readerOf = async (cache: string): Promise<Build> => ({
    cache,
    token: await order('token', 'pass', '--cache', cache),
    at: 'e1',
    mayWrite: false,
  })

  const conda = join(CACHE_CLIENTS, 'conda')
  using machine = new Workplace({
    ...QUIET,
    USER: 'ann',
    SSL_CERT_FILE: authority,
    TRUST: join(mesh.directory, 'trust.p12'),
  })
  const { env } = machine
  env['PATH'] = [
    PROGRAMS,
    join(conda, 'bin'),
    join(CACHE_CLIENTS, 'npm/node_modules/.bin'),
    env['PATH'],
  ].join(':')
  if (client.tool === 'gradle') {
    env['JAVA_HOME'] = join(conda, 'lib/jvm')
    // Java takes the home directory from /etc/passwd.
    env['GRADLE_USER_HOME'] = join(machine.directory, '.gradle')
  }
  execFileSync(
    join(conda, 'bin/keytool'),
    [
      '-importcert',
      '-noprompt',
      '-file',
      authority,
      '-keystore',
      env['TRUST'] ?? '',
      '-storepass',
      'changeit',
    ],
    { stdio: 'pipe' },
  )
  for (const [path, text] of Object.entries(client.files))
    machine.write(join('project', path), text)
  const shell = (script: string, token = ''): Promise<Finished> => {
    const variables = Object.entries({ ...env, MESH_CACHE_TOKEN: token }).map(
      ([name, value]) => `${name}=${value}`,
    )
    const cwd = join(machine.directory, 'project')
    return run(
      'env',
      ['-i', ...variables, ...star.at(0), 'sh', '-ec', `exec 2>&1\n${script}`],
      { cwd },
      t.signal,
    )
  }
  await using cleanup = new AsyncDisposableStack()
  cleanup.defer(async () => void (await shell(client.stop ?? '')))

  /** Builds with an empty local cache. */
  const attempt = async ({ cache, token, at, mayWrite, before = '' }: Build): Promise<Finished> => {
    const args = ['cache', 'setup', client.tool, cache, '--json', ...(mayWrite ? ['--write'] : [])]
    const url = at && `${client.isPlain ? 'http' : 'https'}://${address}:${PORTS[at]}`
    const { file, lines } = Settings.parse(
      lastJson(
        url === undefined
          ? await operator.mesh(...args)
          : await machine.mesh(...args, '--url', url),
      ),
    )
    const settings = `${lines.join('\n')}\n`
    const cleaned = await shell(client.clean)
    assert.equal(cleaned.code, 0, cleaned.stdout)
    if (file !== null)
      machine.write(file.startsWith('~/') ? file.slice(2) : join('project', file), settings)
    return shell([file === null ? settings : '', before, client.build(settings)].join('\n'), token)
  }
  const build = async (how: Build): Promise<Counts & { readonly text: string }> => {
    const { code, stdout: text } = await attempt(how)
    assert.equal(code, 0, text)
    return { ...client.counts(text), text }
  }
  const allHit = async (how: Build): Promise<void> => {
    const { hits, misses, text } = await build(how)
    assert(hits > 0 && misses === 0, text)
  }
  const allMiss = async (how: Build): Promise<void> => {
    const { hits, misses, text } = await build(how)
    assert(hits === 0 && misses > 0, text)
  }
  const untilRefused = (cache: string): Promise<CacheDetail> =>
    untilShown(cache, 'a refused write', ({ traffic }) => traffic.refused > 0)

  const main = await create('main')
  await untilOnline(2)

  await t.test(
    'a second build gets only cache hits, which the statistics attribute to its build tool',
    async () => {
      // Without a URL the settings take TLS where they can.
      const mayChoose = !client.isPlain || client.tool === 'ccache'
      await allMiss(mayChoose ? { cache: 'main', token: main.token, mayWrite: true } : main)
      await allHit(main)
      const { history } = await untilShown('main', 'the hits', ({ traffic }) => traffic.hits > 0)
      assert.deepEqual(
        [history.tools, history.users].map((all) => all.map(({ name }) => name)),
        [[client.tool], ['token:ci']],
      )
    },
  )

  await t.test('the cache still hits after kill -9 of every node', async () => {
    await Promise.all([root, ...endpoints].map((node) => node.kill()))
    root = await startRoot()
    endpoints = await startEndpoints()
    await untilOnline(2)
    await allHit(main)
  })

  await t.test('the cache still hits when nginx fails over to a second endpoint', async () => {
    await using _ = await balance(mesh.directory, {
      host: address,
      port: PORTS.nginx,
      endpoints: [`${address}:${PORTS.e1}`, `${address}:${PORTS.e2}`],
      tls: { certificate, key },
      within: star.atHub,
    })
    await endpoints[0].stop()
    // The shipped configuration has no port for tools without TLS.
    await allHit({ ...main, at: client.isPlain ? 'e2' : 'nginx' })
    endpoints[0] = await startEndpoint('e1')
    await untilOnline(2)
  })

  const { toHttp } = client
  if (toHttp !== undefined)
    await t.test('the cache also hits over HTTP', () => allHit({ ...main, before: toHttp }))

  await t.test(
    'a read-only token gets hits, writes nothing and does not fail the build',
    async () => {
      await allHit(await readerOf('main'))
      await order('cache', 'create', 'empty')
      const reader = await readerOf('empty')
      await allMiss(reader)
      // Use write settings with the read-only token by mistake.
      await allMiss({ ...reader, mayWrite: true })
      assert.equal((await operator.ask(CacheDetail, '/api/caches/empty'))?.entries, 0)
    },
  )

  await t.test('a revoked token gets no hit', async () => {
    const { id, pass } = Pass.parse(
      JSON.parse(await order('token', 'pass', '--cache', 'main', '--write', '--json')),
    )
    await order('token', 'revoke', id)
    const revoked = { ...main, token: pass }
    if (!client.needsValidToken) return allMiss(revoked)
    const { code, stdout } = await attempt(revoked)
    assert.notEqual(code, 0, stdout)
    assert.match(stdout, /MESH0607/)
  })

  await t.test('an oversized value does not fail the build', async () => {
    await allMiss(await create('tiny', '--quota', '64K'))
    await untilRefused('tiny')
  })

  await t.test('a full disk does not fail the build', async () => {
    const directory = join(mesh.directory, 'small')
    using disk = mountTmpfs(directory, 'size=64m')
    assert(disk !== undefined, 'a small file system can be mounted')
    await admit('small')
    const small = await startEndpoint('small')
    await using _ = { [Symbol.asyncDispose]: () => small.stop() }
    const full = await create('full')
    await untilOnline(3)
    spawnSync('dd', ['if=/dev/zero', `of=${join(directory, 'filler')}`, 'bs=64k'])
    await allMiss({ ...full, at: 'small' })
    await untilRefused('full')
  })

  await t.test('an endpoint whose peers are unresponsive returns misses', async () => {
    await admit('front')
    await startEndpoint('front')
    // The new node has the index, and fetches a value when a client asks for it.
    await untilShown('main', 'the index of front', ({ nodes, entries }) =>
      nodes.some((node) => node.name === 'front' && !node.isKeeper && node.entries === entries),
    )
    using _ = freeze(root, ...endpoints)
    await allMiss({ ...main, at: 'front', mayWrite: false })
  })

  await t.test('an unresponsive endpoint does not fail the build', async () => {
    using _ = freeze(endpoints[1])
    await allMiss({ ...main, at: 'e2', before: client.hurry ?? '' })
  })

  await t.test('an endpoint that is down does not fail the build', () =>
    allMiss({ ...main, at: 'absent' }),
  )

  await t.test(
    'builds succeed while the root is down, even after the endpoint restarts',
    async () => {
      const late = await create('late')
      await root.kill()
      await allHit(main)
      await endpoints[0].kill()
      await startEndpoint('e1')
      await allMiss(late)
    },
  )
}

for (const client of CACHE_TOOLS)
  test(`caches: ${client.title} works with a named cache`, (t) => tryTool(t, client))
