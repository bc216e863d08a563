/** `mesh cache` and the cache tokens of `mesh token` with real nodes, as an operator and as a developer. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { join } from 'node:path'
import { test } from 'node:test'
import { z } from 'zod'
import { lastJson, run } from '../../scripts/cluster.ts'
import { CacheDetail, CacheTokenView, CacheView } from '../../src/wire/caches/caches.ts'
import { TokenView } from '../../src/wire/api/members.ts'
import { GoCommand } from '../cli/go-command.ts'
import { lacks } from '../support/needs.ts'
import { joinRoot } from './join-root.ts'
import { openMesh, until, type Desk, type Mesh } from './meshes.ts'

const Pass = CacheTokenView.extend({ v: z.literal(1), pass: z.string() })

async function printed(desk: Desk, line: string): Promise<string> {
  const { code, stdout, stderr } = await desk.mesh(...line.split(' '))
  assert.equal(code, 0, `mesh ${line}: ${stderr}`)
  return stdout
}

async function startRootAndDeveloper(mesh: Mesh) {
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  await joinRoot(mesh, root, { name: 'dev', role: 'client' })
  const dev = await mesh.start({ name: 'dev' })
  const [operator, developer] = [mesh.desk(root), mesh.desk(dev)]
  await operator.untilReady('dev')
  return { root, dev, operator, developer }
}

test('cache commands: a cache is created, used by Go and removed', async (t) => {
  await using mesh = await openMesh(t)
  const { root, dev, operator, developer } = await startRootAndDeveloper(mesh)
  const url = root.file.http
  let machines = 0
  /** Starts a Go client with an empty local cache. */
  const goAt = (desk: Desk, env: Readonly<Record<string, string>> = {}): GoCommand =>
    new GoCommand(
      { ...desk.env, MESH_GO_CACHE: join(mesh.directory, `go-${machines++}`), ...env },
      'main',
    )

  assert.match(await printed(operator, 'cache ls'), /there is no cache yet/)
  assert.match(
    await printed(operator, 'cache create main --quota 2M'),
    /up to 2 MiB.*30d[^]*Next steps/,
  )
  assert.match(await printed(operator, 'cache set main --max-age 7d'), /up to 2 MiB.*7d/)
  assert.match(await printed(developer, 'completion words -- cache show m'), /^main\t$/m)
  for (const [desk, line, code] of [
    [operator, 'cache create main', 2],
    [operator, 'cache show other', 5],
    [operator, 'token ls --cache other', 5],
    [operator, 'token revoke c-22222222', 5],
    [developer, 'cache rm main', 77],
    [developer, 'token pass --cache main --write', 77],
  ] as const)
    assert.equal((await desk.mesh(...line.split(' '))).code, code, line)

  const writer = Pass.parse(
    lastJson(
      await operator.mesh('token', 'pass', '--cache', 'main', '--write', '--name', 'ci', '--json'),
    ),
  )
  const reader = await printed(developer, 'token pass --cache main --ttl 1h')
  assert.match(reader, /^meshcache1_[\w-]{43}\n$/)
  const value = randomBytes(300_000)

  await t.test('entries written at one node can be read at another', async () => {
    using ci = goAt(operator, { MESH_CACHE_URL: url, MESH_CACHE_TOKEN: writer.pass })
    assert.equal(await ci.get('lib'), undefined)
    await ci.put('lib', value)
    await ci.put('empty', '')
    await ci.put('too large', randomBytes(3_000_000))
    assert.match(
      await ci.close(),
      /^mesh cache go main: not all objects are uploaded: 2\.9 MiB: .*\(413\)\n$/,
    )
    // Without a token, the client uses the node's socket as the developer.
    using own = goAt(developer)
    assert.deepEqual([await own.get('lib'), await own.get('empty')], [value, Buffer.alloc(0)])
    await own.put('mine', 'stays here')
    assert.equal(await own.close(), '')
    using withToken = goAt(developer, { MESH_CACHE_TOKEN: reader })
    assert.deepEqual([await withToken.get('lib'), await withToken.get('mine')], [value, undefined])
    assert.equal(await withToken.close(), '')
  })

  await t.test("show and ls report the cache's traffic", async () => {
    await until('the traffic', async () => {
      const { traffic, entries } = CacheDetail.parse(
        JSON.parse(await printed(developer, 'cache show main --json')),
      )
      return (traffic.hits === 3 && entries === 2) || undefined
    })
    const shown = await printed(developer, 'cache show main --span 2h')
    for (const line of [
      /60% of 5 lookups in the last 2 hours/,
      /^go +60% /m,
      /^token:ci +█+ .* 2$/m,
    ])
      assert.match(shown, line)
    assert.match(await printed(developer, 'cache ls'), /^main .* 2 MiB +2 +7d +5 +60%$/m)
    assert.equal(
      z.array(CacheView).parse(JSON.parse(await printed(developer, 'cache ls --json'))).length,
      1,
    )
    assert.match(
      await printed(developer, 'cache setup ccache main'),
      new RegExp(`="${dev.file.http}/cache/main\\|read-only`),
    )
    assert.equal(
      await printed(developer, 'cache setup go main'),
      "export GOCACHEPROG='mesh cache go main'\n",
    )
  })

  await t.test('token ls shows an operator all tokens and a developer only their own', async () => {
    assert.match(
      await printed(operator, 'token ls'),
      /^TOKEN.*\n.*\n\nCACHE TOKEN.*\nc-.* read .*\nc-.* read,write +ci /,
    )
    assert.equal(
      z.array(TokenView).parse(JSON.parse(await printed(operator, 'token ls --json'))).length,
      1,
    )
    assert.match(await printed(developer, 'token ls'), /^CACHE TOKEN.*\nc-.* read .*\n$/)
    assert.equal(
      z
        .array(CacheTokenView)
        .parse(JSON.parse(await printed(operator, 'token ls --cache main --json'))).length,
      2,
    )
  })

  await t.test('a revoked writer is rejected, and its entries can be cleared', async () => {
    assert.match(
      await printed(operator, `token revoke ${writer.id}`),
      /mesh cache clear main --by token:ci/,
    )
    using revoked = goAt(operator, { MESH_CACHE_URL: url, MESH_CACHE_TOKEN: writer.pass })
    assert.deepEqual([await revoked.get('lib'), await revoked.get('empty')], [undefined, undefined])
    assert.match(await revoked.close(), /^mesh cache go main: the cache is not used: .*\(401\)\n$/)
    assert.match(
      await printed(operator, `cache clear main --by ${writer.id}`),
      /^removed 2 entries .* that token:ci wrote/,
    )
    // The root counts the entries by the keepers' reports.
    await until('the report of the cleared entries', async () => {
      const shown = await printed(operator, 'cache show main --json')
      return CacheDetail.parse(JSON.parse(shown)).entries === 0 || undefined
    })
    assert.match(await printed(operator, 'cache rm main'), /^removed the cache main with 0 entries/)
    using late = goAt(operator)
    assert.equal(await late.get('lib'), undefined)
    assert.match(await late.close(), /^mesh cache go main: the cache is not used: .*main.*\n$/)
  })
})

test(
  'cache commands: ccache hits with the printed settings',
  { skip: lacks('ccache', 'gcc') },
  async (t) => {
    await using mesh = await openMesh(t)
    const { operator, developer } = await startRootAndDeveloper(mesh)
    await printed(operator, 'cache create c')
    const token = (await printed(operator, 'token pass --cache c --write')).trim()
    const settings = await printed(developer, 'cache setup ccache c --write')
    developer.write('a.c', 'int a;\n')
    const statistics = async (local: string): Promise<string> => {
      const { code, stdout, stderr } = await run(
        'sh',
        ['-ec', `${settings}ccache gcc -c a.c; ccache --print-stats`],
        {
          cwd: developer.directory,
          env: { MESH_CACHE_TOKEN: token, CCACHE_DIR: join(mesh.directory, local) },
        },
      )
      assert.equal(code, 0, stderr)
      return stdout
    }
    assert.match(await statistics('first'), /^cache_miss\t1$/m)
    assert.match(await statistics('second'), /^cache_miss\t0$/m)
    await printed(operator, 'cache rm c')
  },
)
