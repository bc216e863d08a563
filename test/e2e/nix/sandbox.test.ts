/** Tests features that some builders of nixpkgs and Guix need: namespaces, reference graphs and git. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, readFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import { test } from 'node:test'
import { lacks, NEWER_NIX } from '../../support/needs.ts'
import { openMesh, problem, submitted } from '../meshes.ts'
import { openNix } from './nix.ts'

test('nix: special builders', async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, mesh.directory)
  if (nix === undefined) return
  const desk = mesh.desk(await mesh.start({ name: 'one', role: 'root,worker,store' }))
  const drvOf = async (name: string, values: Record<string, string> = {}): Promise<string> => {
    const args = Object.entries(values).flatMap((pair) => ['--argstr', ...pair])
    return (
      nix.root + (await nix.lines('nix-instantiate', 'sandbox.nix', '-A', name, ...args)).join()
    )
  }

  await t.test(
    'user namespaces need the consent of the operator, and allow no setuid file',
    async () => {
      const drv = await drvOf('nested')
      const { failures } = submitted(await desk.mesh('submit', drv, '--json'))
      assert.match(failures[0]?.logTail ?? '', /^unshare: /)
      const args = ['--feature', 'nix-namespaces']
      const open = mesh.desk(await mesh.start({ name: 'open', role: 'root,worker,store', args }))
      assert.deepEqual(submitted(await open.mesh('submit', drv, '--json')).failures, [])
      assert.equal(open.read('result/nested'), '0\nno setuid\n')
      assert.equal((await open.mesh('run', '--', 'unshare', '-U', 'true')).code, 1)
    },
  )

  await t.test(
    "a download gets the host's names, and certificates that are links as on NixOS",
    async () => {
      const script = `mount -t tmpfs -o mode=755 none /etc/ssl/certs
      ln -s ${desk.write('bundle', 'bundle\n')} /etc/ssl/certs/ca-certificates.crt
      mount --bind ${desk.write('hosts', '127.0.0.1 localhost\n127.0.0.9 mirror\n')} /etc/hosts
      exec "$@"`
      const within = ['unshare', '--mount', 'sh', '-ec', script, 'sh']
      const nixos = mesh.desk(
        await mesh.start({ name: 'nixos', role: 'root,worker,store', within }),
      )
      assert.deepEqual(
        submitted(await nixos.mesh('submit', await drvOf('download'), '--json')).failures,
        [],
      )
    },
  )

  await t.test('uid-range and a builtin that mesh lacks are refused by name', async () => {
    const { message } = problem(await desk.mesh('submit', await drvOf('container'), '--json'))
    assert.match(message, /container\.drv requires the feature uid-range/)
    const profile = problem(await desk.mesh('submit', await drvOf('profile'), '--json'))
    assert.match(profile.message, /profile\.drv has the builder "builtin:buildenv"/)
  })

  await t.test(
    'builtin:git-download checks out a commit with its submodules',
    { skip: lacks('git') },
    async () => {
      await using server = createServer(({ url = '' }, response) => {
        const file = join(desk.directory, url.replace(/\?.*/, ''))
        if (existsSync(file)) response.end(readFileSync(file))
        else response.writeHead(404).end()
      }).listen(0, '127.0.0.1')
      await once(server, 'listening')
      const address = server.address()
      assert(typeof address === 'object' && address !== null)
      const script = `git config --global user.name a; git config --global user.email a@example.com
      save() { git add .; git commit -qm "$1"; git tag "$1"; git update-server-info; }
      git init -q sub; cd sub; echo inner > f; save v1
      git init -q ../app; cd ../app; git clone -q ../sub; git submodule -q add ../../sub/.git sub
      echo one > run; chmod +x run; ln -s run link; save v1
      cp -a . ../expected; rm -rf ../expected/.git ../expected/sub/.git
      echo two > run; save v2`
      execFileSync('sh', ['-ec', script], { cwd: desk.directory, env: desk.env, stdio: 'pipe' })
      const [hash = ''] = await nix.lines(
        'nix-hash',
        '--type',
        'sha256',
        join(desk.directory, 'expected'),
      )
      const url = `http://127.0.0.1:${address.port}/app/.git`
      const failuresOf = async (commit: string): Promise<string[]> => {
        const drv = await drvOf('checkout', { url, commit, hash })
        return submitted(await desk.mesh('submit', drv, '--json')).failures.map(({ code }) => code)
      }
      assert.deepEqual(await failuresOf('v2'), ['MESH0407'])
      assert.deepEqual(await failuresOf('v1'), [])
      assert.equal(desk.read('result/checkout/sub/f'), 'inner\n')
    },
  )

  await t.test(
    'a reference graph of nested lists is that of the newest Nix',
    { skip: lacks('a newer Nix') },
    async () => {
      const drv = await drvOf('graph')
      assert.equal((await desk.mesh('submit', drv, '-o', 'graph')).code, 0)
      // That Nix refuses a build directory below /tmp.
      const script =
        'mount -t tmpfs -o mode=755 none /mnt && exec "$@" --option build-dir /mnt --option sandbox-paths ""'
      const [out] = await nix.lines(
        'unshare',
        '-m',
        'sh',
        '-c',
        script,
        'sh',
        `${NEWER_NIX}/nix-store`,
        '-r',
        drv.slice(nix.root.length),
      )
      assert.equal(desk.read('graph/graph'), readFileSync(nix.root + out, 'utf8'))
    },
  )
})
