/** `ssh-ng://`, flakes and compressed archives, with Debian's Nix and the newest. */
import assert from 'node:assert/strict'
import { cpSync, existsSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { thisSystem } from '../../../src/client/submit/submission.ts'
import { nixHash } from '../../../src/nix/caches/narinfo.ts'
import { hashPartOfPath } from '../../../src/nix/encoding/store-path.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { lacks, NEWER_NIX } from '../../support/needs.ts'
import { MESH, MESH_SERVE } from '../../support/programs.ts'
import { openMesh, until } from '../meshes.ts'
import { interrupt, Nix, openNix } from './nix.ts'
import { uploadSource } from './upload-source.ts'

const STORE = `ssh-ng://localhost?remote-program=${MESH_SERVE}`
const FLAKE = `{ outputs = _: with import ./prelude.nix; let
  make = name: args: mk name ({ system = "${thisSystem()}"; } // args);
  graph = name: let
    tool = make "\${name}-tool" { } "echo tool log; \${bb} seq 700000 > $out";
    lib = make "\${name}-lib" { outputs = [ "out" "dev" ]; } "echo lib > $out; echo $out > $dev";
  in make name { } "printf 'Größe'; \${bb} cat \${lib.dev} \${tool} > $out";
  broken = make "broken" { } "echo this goes wrong; exit 3";
in {
  stored = graph "stored"; hooked = graph "hooked"; submitted = graph "submitted";
  failing = make "failing" { } "echo \${broken} > $out";
  checks.${thisSystem()}.red = make "red" { } "exit 4";
  slow = make "slow" { } "echo begun; \${bb} sleep 600";
}; }`

for (const [version, prefix, skip] of [
  ["Debian's Nix", '', false],
  ['the newest Nix', `${NEWER_NIX}:`, lacks('a newer Nix')],
] as const)
  test(`nix: ssh-ng with ${version}`, { skip }, async (t) => {
    await using mesh = await openMesh(t)
    const settings = { 'experimental-features': 'nix-command flakes', 'flake-registry': '' }
    const local = openNix(t, join(mesh.directory, 'local'), settings)
    if (local === undefined) return
    const root = await mesh.start({ name: 'root', role: 'root,store,worker' })
    const node = await mesh.start({ name: 'dev', role: 'client', parents: [root] })
    const desk = mesh.desk(node)
    await desk.untilReady('root')
    const cache = `${node.file.http}/nix`
    const key = (await (await fetch(`${cache}/public-key`)).text()).trim()
    const machine = (name: string): Nix =>
      new Nix(join(mesh.directory, name), { ...settings, 'trusted-public-keys': key })
    const client = machine('client')
    const directory = join(mesh.directory, 'flake')
    for (const name of ['bb', 'prelude.nix'])
      cpSync(join(local.directory, name), join(directory, name), { recursive: true })
    writeFileSync(join(directory, 'flake.nix'), FLAKE)
    const flake = (name: string): string => `path:${directory}#${name}`
    const env = {
      PATH: `${prefix}${process.env['PATH']}`,
      MESH_SOCKET: node.file.socket,
      MESH_WARM: '0',
    }
    const ok = async (nix: Nix, ...args: string[]): ReturnType<Nix['run']> => {
      const ran = await nix.run('nix', args, env)
      assert.equal(ran.code, 0, ran.stderr)
      return ran
    }
    const errorOf = async (...args: string[]): Promise<string> => {
      const ran = await client.run('nix', args, env)
      assert.notEqual(ran.code, 0, ran.stderr)
      return ran.stderr
    }
    const hashOf = async (nix: Nix, ...args: string[]): Promise<string> =>
      /"narHash":"([^"]+)"/.exec((await ok(nix, 'path-info', '--json', ...args)).stdout)?.[1] ??
      assert.fail('no hash')
    const build = ['build', '--no-link', '--json']
    const asStore = [...build, '--store', STORE, '--eval-store', client.root]
    const asBuilder = [...build, '-j0', '--builders', `${STORE} ${thisSystem()} - 100`]
    // Debian's Nix builds the reference, since the newest refuses to build below /tmp.
    const buildLocally = async (name: string): Promise<string> =>
      JSON.parse((await local.lines('nix', ...build, flake(name))).join(''))[0].outputs.out
    const stored = await buildLocally('stored')
    const storedHash = await hashOf(local, stored)

    await t.test('a store builds a graph as one request, and keeps the outputs', async () => {
      const { stdout, stderr } = await ok(client, ...asStore, '-L', flake('stored'))
      assert.equal(JSON.parse(stdout)[0].outputs.out, stored)
      assert.match(stderr, /^stored-tool> tool log$/m)
      assert.match(stderr, /^stored> Größe$/m)
      assert.equal(await hashOf(client, '--store', STORE, stored), storedHash)
      await ok(client, ...asStore, flake('stored'))
      const jobs = await desk.jobs()
      assert.deepEqual([jobs.length, new Set(jobs.map(({ request }) => request)).size], [3, 1])
      assert.equal(existsSync(client.root + stored), false)
      const digest = sha256(readFileSync(local.root + stored))
      const isAt = (data: string): boolean =>
        existsSync(join(data, 'store/blob', digest.slice(0, 2), digest))
      assert.deepEqual([isAt(root.directory), isAt(node.directory)], [true, false])
    })

    await t.test('nix copy works both ways, with signatures', async () => {
      await ok(client, 'copy', '--from', STORE, stored)
      assert.equal(await hashOf(client, stored), storedHash)
      const added = (await ok(local, 'store', 'add-path', directory)).stdout.trim()
      await ok(local, 'copy', '--to', STORE, added)
      await ok(
        client,
        'copy',
        '--from',
        `ssh-ng://localhost?remote-program=${MESH}%20nix-serve`,
        added,
      )
      assert.equal(await hashOf(client, added), await hashOf(local, added))
    })

    await t.test(
      'archives are compressed and resumable, and keep their uncompressed URL',
      async () => {
        const info = await until('a compressed archive', async () => {
          const text = await (await fetch(`${cache}/${hashPartOfPath(stored)}.narinfo`)).text()
          return text.includes('Compression: zstd') ? text : undefined
        })
        const other = machine('other')
        await ok(other, 'copy', '--from', cache, stored)
        assert.equal(await hashOf(other, stored), storedHash)
        const [, url] = /^URL: (.*\.nar)\.zst\nCompression: zstd$/m.exec(info) ?? assert.fail(info)
        const plain = await (await fetch(`${cache}/${url}`)).bytes()
        assert.equal(`sha256-${Buffer.from(sha256(plain), 'hex').toString('base64')}`, storedHash)
        const urlFor = async (release: string) => {
          const headers = { 'user-agent': `curl/8.5.0 Nix/${release}` }
          const answer = await fetch(`${cache}/${hashPartOfPath(stored)}.narinfo`, { headers })
          return /^URL: (.*)/m.exec(await answer.text())?.[1]
        }
        assert.deepEqual([await urlFor('2.3.16'), await urlFor('2.34.8')], [url, `${url}.zst`])
        const packed = await (await fetch(`${cache}/${url}.zst`)).bytes()
        assert(
          info.includes(
            `FileHash: sha256:${nixHash({ sha256: sha256(packed) })}\nFileSize: ${packed.length}\n`,
          ),
          info,
        )
        assert(packed.length < plain.length / 2)
        const rest = await fetch(`${root.file.http}/nix/${url}.zst`, {
          headers: { range: 'bytes=1000-' },
        })
        assert.equal(
          rest.headers.get('content-range'),
          `bytes 1000-${packed.length - 1}/${packed.length}`,
        )
        assert.equal(sha256(await rest.bytes()), sha256(packed.subarray(1000)))
      },
    )

    await t.test('a builder gives the same hash as a local build', async () => {
      const { stderr } = await ok(client, ...asBuilder, '-L', flake('hooked'))
      assert.match(stderr, /^hooked-tool> tool log$/m)
      const path = await buildLocally('hooked')
      assert.equal(await hashOf(client, path), await hashOf(local, path))
    })

    await t.test('mesh submit evaluates a flake', async () => {
      const ran = await client.run(MESH, ['submit', flake('submitted')], env)
      assert.equal(ran.code, 0, ran.stderr)
      assert.equal(
        sha256(readFileSync(join(client.directory, 'result/submitted'))),
        sha256(readFileSync(local.root + (await buildLocally('submitted')))),
      )
      const absent = await client.run(MESH, ['submit', flake('absent')], env)
      assert.match(absent.stderr, /does not provide attribute.*the flake cannot be evaluated/s)
    })

    await t.test('a failure names its derivation and shows its log', async () => {
      assert.match(
        await errorOf(...asStore, flake('failing')),
        /-broken\.drv' failed: MESH0401: exit 3.*> this goes wrong/s,
      )
      assert.match(
        await errorOf(...asBuilder, '-L', flake('failing')),
        /this goes wrong.*MESH0401: exit 3/s,
      )
    })

    await t.test('nix flake check does not pass a check that it has not built', async () => {
      const args = ['--store', STORE, '--eval-store', client.root, flake('').slice(0, -1)]
      assert.match(await errorOf('flake', 'check', ...args), /no node has \S+-red\.drv/)
    })

    await t.test('other operations are refused by name', async () => {
      assert.match(await errorOf('store', 'optimise', '--store', STORE), /operation OptimiseStore/)
      assert.match(
        await errorOf(...build, '--store', STORE, flake('stored')),
        /operation AddToStore.*--eval-store auto/s,
      )
      assert.match(
        await errorOf(...asStore, '--rebuild', flake('stored')),
        /mesh submit --verify 2/,
      )
    })

    await t.test('logs are live, and Ctrl-C cancels the build', async () => {
      for (const args of [asStore, asBuilder]) {
        const { child, output, ended } = client.start('nix', [...args, '-L', flake('slow')], env)
        await until('the log', async () => output.stderr.includes('slow> begun') || undefined)
        interrupt(child)
        assert.notEqual((await ended).code, 0)
        await until(
          'the cancellation',
          async () =>
            (await desk.jobs()).every(
              ({ name, state }) => name !== 'slow' || state === 'cancelled',
            ) || undefined,
        )
      }
    })
  })

test('nix: a store asks again for a source that it has lost', async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, mesh.directory)
  if (nix === undefined) return
  const node = await mesh.start({ name: 'one', role: 'root,worker,store' })
  const digest = sha256('soon lost')
  const build = (name: string): ReturnType<Nix['run']> => {
    const expression = `with import ./prelude.nix; mk "${name}" { } "\${bb} wc \${builtins.toFile "it" "soon lost"} > $out"`
    return nix.run('nix-build', ['--store', STORE, '--eval-store', nix.root, '-E', expression], {
      MESH_SOCKET: node.file.socket,
    })
  }
  await uploadSource(nix, 'soon lost', STORE, { MESH_SOCKET: node.file.socket })
  rmSync(join(node.directory, 'store/blob', digest.slice(0, 2), digest))
  assert.match(
    (await build('second')).stderr,
    /the mesh has lost \S+-it: run the same command again/,
  )
  const built = await build('second')
  assert.equal(built.code, 0, built.stderr)
})
