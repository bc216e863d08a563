/** Images that the root pulls from Debian's docker-registry. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { lastJson, run } from '../../scripts/cluster.ts'
import { systemOfKernel } from '../../src/worker/probe/systems.ts'
import { ImageView } from '../../src/wire/images/images.ts'
import { releasedPrograms } from '../compat/released.ts'
import { lacks } from '../support/needs.ts'
import { MESH, MESH_NODE } from '../support/programs.ts'
import { Bazel } from './bazel/bazel.ts'
import { lacksRegistry, LOGIN, Shelf, type Front } from './docker-registry.ts'
import { freePort, openMesh, problem, tcp, until, type Daemon, type Desk } from './meshes.ts'

const ARCHITECTURE = systemOfKernel() === 'aarch64-linux' ? 'arm64' : 'amd64'
const options = { skip: lacksRegistry }

async function pull(desk: Desk, ...args: readonly string[]): Promise<ImageView> {
  const ended = await desk.mesh('image', 'pull', ...args, '--json')
  assert.equal(ended.code, 0, ended.stdout + ended.stderr)
  return ImageView.parse(lastJson(ended))
}

/** The code, message and hints of a pull that fails. */
async function refusal(desk: Desk, ...args: readonly string[]): Promise<string> {
  const { code, message, hints } = problem(await desk.mesh('image', 'pull', ...args, '--json'))
  return [code, message, ...hints].join(' ')
}

async function output(desk: Desk, image: string, script = 'greet'): Promise<string> {
  const ended = await desk.mesh('run', '--cache', '--image', image, '--', 'sh', '-c', script)
  assert.equal(ended.code, 0, ended.stderr)
  return ended.stdout
}

const downloadsOf = ({ requests }: Front, digest: string | undefined): number =>
  requests.filter(({ url }) => url?.endsWith(`/blobs/${digest}`)).length

test('registry: the root pulls for the whole mesh', options, async (t) => {
  await using mesh = await openMesh(t)
  await using shelf = await Shelf.open(join(mesh.directory, 'shelf'))
  const [front, basic, tokens, redirects, programs] = await Promise.all([
    shelf.front(),
    shelf.withPasswords(),
    shelf.withTokens(),
    shelf.withRedirects(),
    releasedPrograms(),
  ])
  using unlisted = await shelf.front()
  const config = join(mesh.directory, 'root.toml')
  const configure = (internal: readonly string[], allow: readonly string[] = ['any']): void =>
    writeFileSync(
      config,
      `[registries]
       allow = ${JSON.stringify(allow)}
       internal = ${JSON.stringify(internal)}
       secrets = ["${basic}=robot", "${tokens.host}/team=robot"]`,
    )
  const listed = [
    basic,
    ...[front, tokens, tokens.service, redirects].map(({ host }) => `http://${host}`),
  ]
  configure(listed)
  const rootOptions = {
    name: 'root',
    role: 'root',
    listen: tcp(await freePort()),
    args: ['--config', config],
    within: ['env', `NODE_EXTRA_CA_CERTS=${shelf.certificate}`],
  }
  let root = await mesh.start(rootOptions)
  const operator = mesh.desk(root)
  const joinAsClient = async (name: string): Promise<Daemon> => {
    const { stdout } = await operator.mesh('token', 'create', '--quiet', '--role', 'client')
    const data = join(mesh.directory, name)
    const joined = await run(MESH_NODE, ['join', '--data', data, '--name', name, stdout.trim()], {})
    assert.equal(joined.code, 0, joined.stderr)
    return mesh.start({ name })
  }
  const [dev, old] = await Promise.all([
    joinAsClient('dev'),
    mesh.start({ name: 'old', role: 'worker,store,client', parents: [root], programs }),
  ])
  const desk = mesh.desk(dev)
  const reload = async (...args: Parameters<typeof configure>): Promise<void> => {
    configure(...args)
    const ended = await run(MESH_NODE, ['reload', '--data', root.directory], {})
    assert.equal(ended.code, 0, ended.stderr)
  }
  const tools = `${front.host}/public/tools`
  const first = await shelf.push('public/tools:1', 'one')
  await desk.untilReady('old')

  await t.test(
    'registry: concurrent builds share one pull, and whiteouts and Env are applied',
    async () => {
      const [greeting, files] = await Promise.all([
        output(desk, `docker://${tools}:1`),
        output(operator, `${tools}:1`, 'cd /data; find . | sort; cat linked'),
      ])
      assert.equal(greeting, 'hello one\n')
      assert.equal(files, '.\n./kept\n./linked\n./opaque\n./opaque/new\na\n')
      assert.equal(downloadsOf(front, shelf.layersOf(first)[0]), 1)
    },
  )

  await t.test(
    'registry: a moved tag causes a rebuild, and a digest reference does not',
    async () => {
      const graph = (image: string): string =>
        desk.write(
          'g.mesh.toml',
          `mesh = 1\n[derivation.a]\nbuilder = "sh"\nargs = ["-c", "greet > $out"]\nneeds.image = "${image}"\n`,
        )
      const built = async (image: string): Promise<unknown> => {
        const ended = await desk.mesh('submit', '--json', graph(image))
        assert.equal(ended.code, 0, ended.stdout)
        return [desk.read('result/a'), /"cached":\s*1/.test(ended.stdout) ? 'cached' : 'built']
      }
      assert.deepEqual(await built(`${tools}:1`), ['hello one\n', 'built'])
      const second = await shelf.push('public/tools:1', 'two')
      const requestCount = front.requests.length
      assert.deepEqual(await built(`${tools}@${first}`), ['hello one\n', 'cached'])
      assert.equal(front.requests.length, requestCount)
      assert.partialDeepStrictEqual(await pull(desk, `${tools}:1`), {
        pulled: { digest: second },
        stores: ['old'],
      })
      assert.deepEqual(await built(`${tools}:1`), ['hello two\n', 'built'])
    },
  )

  await t.test(
    'registry: images with Docker media types, zstd layers or a multi-platform index are pulled',
    async () => {
      const docker = await shelf.push('docker:1', 'same', { flags: '--format v2s2' })
      const zstd = await shelf.push('zstd:1', 'same', {
        flags: '--dest-compress --dest-compress-format zstd',
      })
      assert.match(readFileSync(shelf.pathOf(zstd), 'utf8'), /tar\+zstd/)
      const [one, other] = await Promise.all([
        pull(desk, `${front.host}/docker:1`),
        pull(desk, `${front.host}/zstd@${zstd}`),
      ])
      assert.deepEqual([one.pulled?.digest, other.pulled?.digest], [docker, zstd])
      assert.equal(one.cid, other.cid)

      const digest = await shelf.pushIndex('multi', '1', {
        riscv64: await shelf.push('multi:r', 'foreign', { architecture: 'riscv64' }),
        [ARCHITECTURE]: await shelf.push('multi:n', 'native'),
      })
      const multi = `${front.host}/multi:1`
      assert.partialDeepStrictEqual(await pull(desk, multi, '--system', 'linux/riscv64'), {
        system: 'riscv64-linux',
        pulled: { digest },
      })
      assert.equal(await output(desk, multi), 'hello native\n')
      assert.match(
        await refusal(desk, multi, '--system', 's390x-linux'),
        /^MESH0608 .* no image for s390x-linux, only for "linux\/riscv64"/,
      )
    },
  )

  await t.test('registry: a damaged or short layer leaves no image', async () => {
    const digest = await shelf.push('damaged:1', 'damaged')
    const layer = shelf.pathOf(shelf.layersOf(digest).at(-1) ?? '')
    const bytes = readFileSync(layer)
    const damaged = `${front.host}/damaged:1`
    // The fifth byte is in gzip's time stamp, which only the digest covers.
    writeFileSync(layer, bytes.with(4, 1))
    assert.match(await refusal(desk, damaged), /^MESH0509 .* the layer sha256:\w+ is damaged/)
    writeFileSync(layer, bytes.subarray(0, -20))
    assert.match(await refusal(desk, damaged), /^MESH0509 .* the layer sha256:\w+ is damaged/)
    assert.doesNotMatch((await desk.mesh('image', 'ls')).stdout, /damaged/)
    assert.match(await refusal(desk, `${tools}:none`), /^MESH0608 .* 404 MANIFEST_UNKNOWN/)
  })

  await t.test(
    'registry: only the users of a secret can pull with its password or token',
    async () => {
      await shelf.push('team/app:1', 'private')
      const [withPassword, withToken] = [`${basic}/team/app:1`, `${tokens.host}/team/app:1`]
      await pull(desk, `${tokens.host}/public/tools:1`)
      assert.match(await refusal(operator, withPassword), /^MESH0609 .* 401 .* no secret "robot"/)
      const setSecret = async (login: string, ...args: readonly string[]): Promise<void> => {
        const script = `echo ${login} | "$0" secret set robot --tag registry "$@"`
        const ended = await run('/bin/sh', ['-c', script, MESH, ...args], { env: operator.env })
        assert.equal(ended.code, 0, ended.stderr)
      }
      await setSecret('robot:wrong')
      assert.match(await refusal(operator, withPassword), /^MESH0609 .* secret robot is valid/)
      await setSecret(LOGIN)
      const { cid } = await pull(operator, withPassword)
      assert.equal((await pull(operator, withToken)).cid, cid)

      assert.match(await refusal(desk, withToken), /^MESH0609 .* may not use the secret robot/)
      assert.doesNotMatch((await desk.mesh('image', 'ls')).stdout, /team/)
      assert.doesNotMatch((await desk.mesh('image', 'show', withToken, '--json')).stdout, /cid/)
      await setSecret(LOGIN, '--user', 'dev')
      assert.equal(await output(desk, withToken), 'hello private\n')
      for (const text of [LOGIN, btoa(LOGIN)])
        assert(!readFileSync(`${root.directory}.log`, 'utf8').includes(text))
    },
  )

  await t.test(
    'registry: a pull needs an allowed host that is either public or listed in registries.internal',
    async () => {
      assert.match(
        await refusal(desk, `${unlisted.host}/public/tools:1`),
        /^MESH0610 .* not public/,
      )
      const redirected = `${redirects.host}/public/tools:1`
      assert.match(await refusal(desk, redirected), /^MESH0610 .* not in registries.internal/)
      assert.equal(unlisted.requests.length + redirects.files.requests.length, 0)

      await reload([...listed, redirects.files.origin], [`${redirects.host}/public`])
      await pull(desk, redirected)
      assert.notEqual(redirects.files.requests.length, 0)
      assert.match(await refusal(desk, `${tools}:1`), /^MESH0610 .* not in registries.allow/)
      await reload(listed)
    },
  )

  await t.test(
    'registry: Bazel can use container-image through its local daemon, even one of an older release',
    { skip: lacks('bazel') },
    async () => {
      await shelf.push('bazel:1', 'bazel')
      await using bazel = new Bazel(join(mesh.directory, 'ann/code'), dev)
      const rule = (name: string): string =>
        `genrule(name = "${name}", outs = ["${name}.txt"], cmd = "/opt/bin/greet > $@")`
      bazel.write('greet/BUILD', ['a', 'b', 'c'].map(rule).join('\n'))
      const build = (image: string, ...args: readonly string[]): ReturnType<Bazel['build']> =>
        bazel.build(
          `--remote_default_exec_properties=container-image=docker://${image}`,
          ...args,
          '//greet:all',
        )
      const built = await build(`${front.host}/bazel:1`)
      assert.equal(built.code, 0, built.text)
      const made = join(bazel.directory, 'bazel-bin/greet/a.txt')
      assert.equal(readFileSync(made, 'utf8'), 'hello bazel\n')

      // Bazel's action is the same, and the mesh runs it again in the image that the tag has moved to.
      await shelf.push('bazel:1', 'moved')
      await pull(desk, `${front.host}/bazel:1`)
      rmSync(made, { force: true })
      assert.equal((await build(`${front.host}/bazel:1`)).code, 0)
      assert.equal(readFileSync(made, 'utf8'), 'hello moved\n')

      const missing = await build(`${front.host}/bazel:2`)
      assert.match(missing.text, /Failed Precondition: MESH0608: .* 404 MANIFEST_UNKNOWN/)
      const executor = `--remote_executor=${old.file.http?.replace('http:', 'grpc:')}`
      const atOld = await build(`${tools}:1`, executor)
      assert.equal(atOld.code, 0, atOld.text)
      assert.match(readFileSync(made, 'utf8'), / two\n$/)
    },
  )

  await t.test(
    'registry: a pull is repeated after the root is killed, and HTTP 429 fails no build',
    async () => {
      const version = randomBytes(8).toString('hex')
      const layer = shelf.layersOf(await shelf.push('killed:1', version)).at(-1) ?? ''
      front.fault = ({ url = '' }) => url.endsWith(layer)
      const killed = `${front.host}/killed:1`
      const cut = desk.mesh('image', 'pull', killed)
      await until('the last layer', async () => downloadsOf(front, layer) > 0 || undefined)
      await root.kill()
      await cut

      front.fault = (_request, response) => {
        front.fault = undefined
        response.writeHead(429, { 'retry-after': '0' }).end()
        return true
      }
      root = await mesh.start(rootOptions)
      await operator.untilReady('old', 'dev')
      assert.equal(await output(desk, killed), `hello ${version}\n`)

      front.fault = (_request, response) => {
        response.writeHead(429, { 'retry-after': '3600' }).end()
        return true
      }
      const ended = await desk.mesh('run', '--image', `${tools}:1`, '--', 'greet')
      assert.equal(ended.stdout, 'hello two\n', ended.stderr)
      assert.match(ended.stderr, /warning: using the image that was pulled at .* 429/)
      assert.match(await refusal(desk, `${tools}:1`), /^MESH0508 .* 429 .* try again in 1h/)
    },
  )
})
