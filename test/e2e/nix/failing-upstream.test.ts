/** Nix and `mesh submit` keep working while an upstream binary cache fails, unless they are set to refuse. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { existsSync, readFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import { test } from 'node:test'
import { publicKeyFromSecret } from '../../../src/nix/caches/narinfo.ts'
import { hashPartOfPath } from '../../../src/nix/encoding/store-path.ts'
import { bearerTokenPath } from '../../../src/node/api/web/web-authenticator.ts'
import { lacks, NEWER_NIX } from '../../support/needs.ts'
import { MESH_SERVE } from '../../support/programs.ts'
import { openMesh, problem, until } from '../meshes.ts'
import { Nix, openNix } from './nix.ts'

const STORE = `ssh-ng://localhost?remote-program=${MESH_SERVE}`

for (const [version, prefix, skip] of [
  ["Debian's Nix", '', false],
  ['the newest Nix', `${NEWER_NIX}:`, lacks('a newer Nix')],
] as const)
  test(`nix: a failing upstream with ${version}`, { skip }, async (t) => {
    await using mesh = await openMesh(t)
    const local = openNix(t, join(mesh.directory, 'local'))
    if (local === undefined) return
    const [secret = ''] = await local.lines('nix', 'key', 'generate-secret', '--key-name', 'up-1')
    const files = join(mesh.directory, 'upstream')
    let fault: 'down' | 401 | 503 | 'archives' | 'none' = 'down'
    await using server = createServer(({ url = '', socket }, response) => {
      if (fault === 'down') socket.destroy()
      else if (typeof fault === 'number') response.writeHead(fault).end()
      else if (fault === 'archives' && url.startsWith('/nar/')) response.writeHead(503).end()
      else if (existsSync(files + url)) response.end(readFileSync(files + url))
      else response.writeHead(404).end()
    }).listen(0, '127.0.0.1')
    await once(server, 'listening')
    const address = server.address()
    assert(typeof address === 'object' && address !== null)
    const upstream = `http://127.0.0.1:${address.port}`
    const args = ['--upstream', upstream, '--upstream-key', publicKeyFromSecret(secret)]
    const chain = (tag: string): string[] => ['chain.nix', '--argstr', 'tag', tag]
    const drvOf = async (tag: string, name: string): Promise<string> =>
      (await local.lines('nix-instantiate', ...chain(tag), '-A', name)).join()
    const PATH = `${prefix}${process.env['PATH']}`
    const ok = async (
      nix: Nix,
      program: string,
      words: readonly string[],
      env = {},
    ): ReturnType<Nix['run']> => {
      const ran = await nix.run(program, words, { PATH, ...env })
      assert.equal(ran.code, 0, ran.stderr)
      return ran
    }

    for (const [kind, reason] of [
      ['down', '[^;]+'],
      [401, 'HTTP status 401'],
      [503, 'HTTP status 503'],
    ] as const) {
      fault = kind
      const node = await mesh.start({ name: `node-${kind}`, role: 'root,worker,store', args })
      const desk = mesh.desk(node)
      const cache = `${node.file.http}/nix`
      const password = readFileSync(bearerTokenPath(node.directory), 'latin1')
      const sender = new Nix(join(mesh.directory, `sender-${kind}`), {
        'netrc-file': desk.write('netrc', `machine 127.0.0.1 login any password ${password}`),
      })
      const settings = {
        'trusted-public-keys': (await (await fetch(`${cache}/public-key`)).text()).trim(),
        substituters: cache,
        substitute: 'true',
      }
      const warningOf = (count: number): RegExp =>
        new RegExp(`cannot be queried: ${reason}; ${count} derivations? that it may have`)

      await t.test(`${kind}: Nix uploads, and substitutes what the mesh has`, async () => {
        const added = await ok(sender, 'nix-store', ['--add', desk.write('file', 'contents')])
        const path = added.stdout.trim()
        await ok(sender, 'nix', ['copy', '--to', cache, path])

        // With `fallback`, Nix disables a cache at its first error.
        const user = new Nix(join(mesh.directory, `user-${kind}`), settings)
        const absent = `/nix/store/${'a'.repeat(32)}-absent`
        const realise = ['-r', '--fallback', '--ignore-unknown', absent, path]
        assert.doesNotMatch((await ok(user, 'nix-store', realise)).stderr, /disabling|error/)
        assert.equal(readFileSync(user.root + path, 'utf8'), 'contents')
      })

      await t.test(`${kind}: the remote store builds, with a warning`, async () => {
        const build = ['build', '--no-link', '--store', STORE, '--eval-store', sender.root]
        const env = { MESH_SOCKET: node.file.socket, MESH_WARM: '0' }
        const ran = await ok(sender, 'nix', [...build, '-f', ...chain('stored'), 'middle'], env)
        assert.match(ran.stderr, warningOf(2))
      })

      await t.test(`${kind}: mesh submit builds with a warning, or refuses`, async () => {
        const top = local.root + (await drvOf('submitted', 'top'))
        const refused = await desk.mesh('submit', top, '--no-fallback', '--json')
        assert.deepEqual([refused.code, problem(refused).code], [75, 'MESH0504'])
        const low = local.root + (await drvOf('submitted', 'low'))
        const first = await desk.mesh('submit', low, '--no-fallback', '--fallback')
        assert.match(first.stderr, warningOf(1))
        const { code, stderr } = await desk.mesh('submit', top)
        assert.equal(code, 0, stderr)
        assert.match(stderr, warningOf(3))
      })

      if (kind !== 503) continue
      await t.test('what the upstream has is served again when it is back', async () => {
        const [path = ''] = await local.lines('nix-store', '-r', await drvOf('back', 'low'))
        const to = `file://${files}?compression=none&secret-key=${desk.write('key', secret)}`
        await local.lines('nix', 'copy', '--to', to, path)
        const info = `${cache}/${hashPartOfPath(path)}.narinfo`
        assert.equal((await fetch(info)).status, 404)
        const late = new Nix(join(mesh.directory, 'late'), settings)
        assert.notEqual((await late.run('nix', ['build', '--no-link', path], { PATH })).code, 0)
        fault = 'archives'
        const text = await until('the narinfo', async () => {
          const response = await fetch(info)
          return response.ok ? response.text() : undefined
        })
        const archive = `${cache}/${/^URL: (.*)$/m.exec(text)?.[1]}`
        assert.equal((await fetch(archive)).status, 404)
        fault = 'none'
        // Nix has cached the miss.
        await ok(late, 'nix', ['build', '--no-link', '--refresh', path])
      })
    }
  })
