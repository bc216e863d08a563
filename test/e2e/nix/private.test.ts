/** Downloads of Nix and Guix that need a secret or a mirror, from servers on loopback. */
import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { hash } from 'node:crypto'
import { once } from 'node:events'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { createServer, type IncomingMessage } from 'node:http'
import { basename, dirname, join } from 'node:path'
import { test } from 'node:test'
import { promisify } from 'node:util'
import { startGuix } from '../../support/guix.ts'
import { lacks } from '../../support/needs.ts'
import { MESH, MESH_SERVE } from '../../support/programs.ts'
import { openMesh, problem, submitted, type Desk } from '../meshes.ts'
import { openNix } from './nix.ts'

const TOKEN = 'token-of-the-farm'
const PASSWORD = 'pass word#1'
const NETRC = `machine 127.0.0.1 login ann password "${PASSWORD}"\ndefault login any password everywhere\n`
const AUTHORIZATION = `Basic ${btoa(`ann:${PASSWORD}`)}`
const MIRRORED = ['vanished', 'served-vanished']

/** Serves `NAME` and a line feed at `/KIND/NAME`, on 127.0.0.1. Redirects lead to 127.0.0.2. */
async function startServers() {
  const seen: IncomingMessage[] = []
  const stack = new AsyncDisposableStack()
  const listen = async (host: string, other = ''): Promise<string> => {
    const server = createServer((request, response) => {
      seen.push(request)
      const { url = '', headers } = request
      const [, kind = '', name = ''] = url.split('/')
      const mirrored = MIRRORED.find((one) => url.endsWith(`/sha256/${hash('sha256', `${one}\n`)}`))
      const isAllowed =
        kind === 'token' ? headers['token'] === TOKEN : headers.authorization === AUTHORIZATION
      if (mirrored !== undefined) response.end(`${mirrored}\n`)
      else if (!['open', 'token', 'private', 'redirect'].includes(kind))
        response.writeHead(404).end()
      else if (kind !== 'open' && !isAllowed) response.writeHead(401).end()
      else if (kind === 'redirect')
        response.writeHead(302, { location: `${other}/open/${name}` }).end()
      else response.end(`${name}\n`)
    })
    await once(stack.use(server).listen(0, host), 'listening')
    const address = server.address()
    assert(typeof address === 'object' && address !== null)
    return `http://${host}:${address.port}`
  }
  const url = await listen('127.0.0.1', await listen('127.0.0.2'))
  return { url, seen, [Symbol.asyncDispose]: () => stack.disposeAsync() }
}

async function setSecrets(desk: Desk): Promise<void> {
  for (const [name, value] of Object.entries({ netrc: NETRC, token: `${TOKEN}\n` })) {
    const script = 'printf %s "$1" | "$0" secret set "$2" --tag downloads'
    await promisify(execFile)('sh', ['-c', script, MESH, value, name], { env: desk.env })
  }
}

test('nix: downloads get secrets and mirrors', async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, mesh.directory)
  if (nix === undefined) return
  await using servers = await startServers()
  const tagged = ['--root-tag', 'downloads']
  const node = await mesh.start({ name: 'one', role: 'root,worker,store', args: tagged })
  const desk = mesh.desk(node)
  await setSecrets(desk)
  const drvs = await nix.instantiate('private.nix', '--argstr', 'server', servers.url)
  const drv = (name: string): string => drvs.get(name) ?? assert.fail(name)
  const submit = (names: readonly string[], ...args: readonly string[]) =>
    nix.run(
      MESH,
      ['submit', '-k', '--json', ...names.map((name) => nix.root + drv(name)), ...args],
      {
        MESH_WARM: '0',
        MESH_SOCKET: node.file.socket,
      },
    )
  const result = (name: string): string => readFileSync(join(nix.directory, 'result', name), 'utf8')
  const secrets = [
    '--netrc',
    'netrc',
    '--impure-env',
    'TOKEN=token',
    '--impure-env',
    'UNNAMED=token',
  ]

  await t.test('nothing gets a secret that the user has not asked for', async () => {
    const { failures } = submitted(await submit(['variable']))
    assert.match(failures[0]?.logTail ?? '', /token , other ,[^]* 401 /)
  })

  await t.test('an option that is wrong is refused before any download', async () => {
    assert.equal(problem(await submit(['private'], '--netrc', 'absent')).code, 'MESH0601')
    const { code, message } = problem(
      await submit(['variable'], '--impure-env', 'TOKEN=Not A Name'),
    )
    assert.equal(code, 'MESH0002')
    assert.doesNotMatch(message, /Not A Name/)
    const { failures } = submitted(await submit(['private'], '--netrc', 'token'))
    assert.match(failures[0]?.message ?? '', /the secret token has no line "machine/)
  })

  await t.test(
    'a password goes only to its host, and variables only to fixed outputs that name them',
    async () => {
      const names = ['private', 'redirected', 'variable', 'ordinary']
      assert.deepEqual(submitted(await submit(names, ...secrets)).failures, [])
      assert.deepEqual(names.map(result), ['private\n', 'redirected\n', 'variable\n', 'token .\n'])
      const others = servers.seen.filter(({ headers }) => headers.host?.startsWith('127.0.0.2'))
      assert.deepEqual(
        others.map(({ headers }) => headers.authorization),
        [undefined],
      )
      const { stdout } = await desk.mesh('logs', (await desk.job('variable')).id)
      assert.match(stdout, /token \S+, other , unnamed , files \./)
      assert(!stdout.includes(TOKEN), stdout)
    },
  )

  await t.test('a private download is then found by its path', async () => {
    const count = servers.seen.length
    assert.deepEqual(submitted(await submit(['private', 'variable'])).failures, [])
    assert.equal(servers.seen.length, count)
  })

  await t.test('an output with a secret is not stored, and its hash is not shown', async () => {
    const { failures } = submitted(await submit(['leaking'], ...secrets))
    assert.deepEqual(
      failures.map(({ code }) => code),
      ['MESH0408'],
    )
    assert.match(failures[0]?.message ?? '', /contains the secret of \$TOKEN/)
  })

  await t.test("the user's hashed mirrors get the requests that Nix sends", async () => {
    const env = {
      MESH_WARM: '0',
      MESH_SOCKET: node.file.socket,
      NIX_CONFIG: `substitute = false\nhashed-mirrors = ${servers.url}/gone/ ${servers.url}/hashed`,
    }
    servers.seen.length = 0
    const ran = await nix.run(MESH, ['submit', '--json', nix.root + drv('vanished')], env)
    assert.deepEqual(submitted(ran).failures, [])
    const asked = servers.seen.splice(0).map(({ url }) => url)
    assert.equal((await nix.run('nix-store', ['-r', drv('vanished')], env)).code, 0)
    assert.deepEqual(
      asked,
      servers.seen.map(({ url }) => url),
    )
  })

  const storeOf = (...program: readonly string[]): string => {
    const line = [
      ...program,
      '--socket',
      node.file.socket,
      ...secrets,
      `--hashed-mirror=${servers.url}/hashed`,
    ]
    const script = join(mesh.directory, 'serve')
    writeFileSync(script, `#!/bin/sh\nexec ${line.join(' ')} "$@"\n`, { mode: 0o755 })
    return `ssh-ng://localhost?remote-program=${script}`
  }

  await t.test('mesh-serve takes the options for a remote builder', async () => {
    const paths = await nix.lines(
      'nix-store',
      '-r',
      '-j0',
      '--builders',
      `${storeOf(MESH_SERVE)} builtin,${process.arch === 'x64' ? 'x86_64' : 'aarch64'}-linux - 9`,
      ...['servedPrivate', 'servedVanished', 'servedVariable'].map(drv),
    )
    for (const path of paths)
      assert.equal(readFileSync(nix.root + path, 'utf8'), `${basename(path).slice(33)}\n`)
  })

  await t.test('mesh nix-serve takes them for a remote store', async () => {
    await nix.lines(
      'nix',
      'build',
      '--no-link',
      '--store',
      storeOf(MESH, 'nix-serve'),
      '--eval-store',
      'auto',
      '-f',
      'private.nix',
      '--argstr',
      'server',
      servers.url,
      'storedPrivate',
    )
    assert.equal(servers.seen.at(-1)?.url, '/private/stored-private')
  })
})

test(
  'guix: downloads get passwords, and the mirrors that Guix computes',
  { skip: lacks('a userland with Guix') },
  async (t) => {
    await using mesh = await openMesh(t)
    await using servers = await startServers()
    const args = ['--root-tag', 'downloads']
    const node = await mesh.start({ name: 'one', role: 'root,worker,store', args })
    await setSecrets(mesh.desk(node))
    await using guix = await startGuix({
      root: join(mesh.directory, 'guix'),
      shared: [mesh.directory],
    })
    const listed = await guix.output(
      `guix repl -- ${import.meta.dirname}/private.scm ${servers.url}`,
    )
    const drvs = listed.trim().split('\n')
    const ran = await guix.run(
      `${MESH} submit --json --netrc netrc -o /tmp/result ${drvs.join(' ')}`,
      {
        PATH: `${dirname(process.execPath)}:/usr/bin`,
        MESH_WARM: '0',
        MESH_SOCKET: node.file.socket,
        GUIX_BUILD_OPTIONS: '--no-substitutes',
      },
    )
    assert.deepEqual(submitted(ran).failures, [], ran.stderr)
    for (const name of ['private', 'vanished', 'hostile'])
      assert.equal(readFileSync(join(guix.root, 'tmp/result', name), 'utf8'), `${name}\n`)
    assert.match(ran.stderr, /-mirrors are not tried: your Guix cannot evaluate it/)
    assert(!existsSync(join(guix.root, 'tmp/escaped')))

    const asked = servers.seen
      .splice(0)
      .map(({ url = '' }) => url)
      .filter((url) => !/private|hostile/.test(url))
    await guix.output(`guix build ${drvs[1]}`)
    assert.deepEqual(
      asked,
      servers.seen.map(({ url }) => url),
    )
  },
)
