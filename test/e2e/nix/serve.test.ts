/** Hydra and `--store ssh://` as clients, and the phases and derivers of builds on each route. */
import assert from 'node:assert/strict'
import { spawn, spawnSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { text } from 'node:stream/consumers'
import { thisSystem } from '../../../src/client/submit/submission.ts'
import {
  CommandReader,
  encodeFields,
  type CommandField,
} from '../../../src/gateway/nix/command-reader.ts'
import { parseDerivation } from '../../../src/nix/derivations/derivation-text.ts'
import { nixHash } from '../../../src/nix/caches/narinfo.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { lacks, NEWER_NIX } from '../../support/needs.ts'
import { MESH, MESH_SERVE } from '../../support/programs.ts'
import { openMesh, until } from '../meshes.ts'
import { Nix, openNix } from './nix.ts'

const SSH = `ssh://localhost?remote-program=${MESH_SERVE}`
const SSH_NG = `ssh-ng://localhost?remote-program=${MESH_SERVE}`

const derivationOf = async (nix: Nix, name: string, attribute: string): Promise<string> =>
  (
    await nix.lines('nix-instantiate', 'phases.nix', '--argstr', 'name', name, '-A', attribute)
  ).join()

const outputOf = async (nix: Nix, derivation: string): Promise<string> =>
  (await nix.lines('nix-store', '--query', '--outputs', derivation)).join()

/** Starts `mesh-serve` as a client starts `nix-store`, and shakes hands. */
async function connect(t: TestContext, socket: string, version: number) {
  const child = spawn(MESH_SERVE, ['--serve', '--write'], { env: { MESH_SOCKET: socket } })
  t.after(() => child.kill())
  // After an error, the program exits without reading the rest.
  child.stdin.on('error', () => undefined)
  const from = new CommandReader(child.stdout)
  const send = (...fields: CommandField[]): void => void child.stdin.write(encodeFields(fields))
  send(0x390c9deb, version)
  assert.deepEqual([await from.number(), await from.number()], [0x5452eecb, 0x205])
  return { to: child.stdin, from, send, log: text(child.stderr) }
}

for (const [version, prefix, skip] of [
  ["Debian's Nix", '', false],
  ['the newest Nix', `${NEWER_NIX}:`, lacks('a newer Nix')],
] as const)
  test(`nix: phases, derivers and ssh:// with ${version}`, { skip }, async (t) => {
    await using mesh = await openMesh(t)
    const nix = openNix(t, mesh.directory, { 'require-sigs': 'false' })
    if (nix === undefined) return
    const root = await mesh.start({ name: 'root', role: 'root,store,worker' })
    const node = await mesh.start({ name: 'dev', role: 'client', parents: [root] })
    await mesh.desk(node).untilReady('root')
    const env = {
      PATH: `${prefix}${process.env['PATH']}`,
      MESH_SOCKET: node.file.socket,
      MESH_WARM: '0',
    }
    const ok = async (...[program, ...args]: [string, ...string[]]): ReturnType<Nix['run']> => {
      const ran = await nix.run(program, args, env)
      assert.equal(ran.code, 0, ran.stderr)
      return ran
    }

    await t.test('Nix gets the phase, and no line for it', async () => {
      const asBuilder = (store: string) => ['-j0', '--builders', `${store} ${thisSystem()} - 100`]
      for (const [name, route] of Object.entries({
        store: ['--store', SSH_NG, '--eval-store', nix.root],
        daemon: asBuilder(SSH_NG),
        serve: asBuilder(SSH),
      })) {
        const target = ['-f', 'phases.nix', '--argstr', 'name', name, 'good', '--no-link']
        const { stderr } = await ok(
          'nix',
          'build',
          '--log-format',
          'internal-json',
          ...route,
          ...target,
        )
        const results = stderr
          .split('\n')
          .filter((line) => line.startsWith('@nix {"action":"result"'))
          .map((line) => JSON.parse(line.slice('@nix '.length)))
        const shown = (wanted: number) =>
          new Set(results.flatMap(({ type, fields }) => (type === wanted ? fields : [])))
        assert.deepEqual(
          [shown(104), shown(101)],
          [new Set(['buildPhase']), new Set(['compiling'])],
          name,
        )
      }
    })

    await t.test('mesh submit shows no such line in a failure', async () => {
      const ran = await nix.run(
        MESH,
        ['submit', nix.root + (await derivationOf(nix, 'submit', 'bad'))],
        env,
      )
      assert.match(ran.stderr, /\| compiling/)
      assert.doesNotMatch(ran.stderr, /@nix/)
    })

    const derivation = await derivationOf(nix, 'ssh', 'reader')
    const output = await outputOf(nix, derivation)

    await t.test('BuildPaths builds a graph of uploaded derivations, with its limits', async () => {
      // With any server, Nix's commands fail before they send a derivation as a target.
      const build = async (target: string, timeoutS = 0) => {
        await ok(
          'nix-copy-closure',
          '--to',
          `localhost?remote-program=${MESH_SERVE}`,
          target.replace(/!.*/, ''),
        )
        const { to, from, send, log } = await connect(t, node.file.socket, 0x207)
        send(6, [target], 0, timeoutS, 0, 0, 0)
        const status = await from.number()
        const message = status === 0 ? '' : await from.text()
        to.end()
        return { status, message, log: await log }
      }
      assert.deepEqual(await build(derivation), { status: 0, message: '', log: 'compiling\n' })
      const failed = await build(`${await derivationOf(nix, 'ssh', 'bad')}!out`)
      assert.equal(failed.status, 3)
      assert.match(failed.message, /-ssh-bad\.drv' failed: MESH0401: exit 3\n> compiling\n/)
      assert.match((await build(await derivationOf(nix, 'ssh', 'slow'), 1)).message, /MESH0402/)
    })

    await t.test('--store ssh:// realises a path, and finds the outputs in a closure', async () => {
      assert.equal(
        (await ok('nix-store', '--store', SSH, '--realise', output)).stdout,
        `${output}\n`,
      )
      const absent = `/nix/store/${'0'.repeat(32)}-absent`
      const { stderr } = await nix.run('nix-store', ['--store', SSH, '--realise', absent], env)
      assert.match(stderr, /MESH0501: no node has \S+-absent/)
      const { to, from, send } = await connect(t, node.file.socket, 0x207)
      send(7, 1, [derivation])
      assert((await from.texts()).includes(output))
      to.end()
    })

    await t.test('a deployed path has its deriver, and so its log', async () => {
      const cache = `${node.file.http}/nix`
      const key = (await (await fetch(`${cache}/public-key`)).text()).trim()
      for (const [name, from] of Object.entries({ cache, daemon: SSH_NG, serve: SSH })) {
        const server = new Nix(join(mesh.directory, name), { 'trusted-public-keys': key })
        const copied = await server.run('nix', ['copy', '--from', from, output], env)
        assert.equal(copied.code, 0, copied.stderr)
        const { stdout } = await server.run('nix-store', ['--query', '--deriver', output], env)
        assert.equal(stdout, `${derivation}\n`, name)
      }
      const server = new Nix(join(mesh.directory, 'cache'), { substituters: cache })
      await until('the log', async () => {
        const { stdout } = await server.run('nix', ['log', '--refresh', output], env)
        return stdout.includes('compiling') || undefined
      })
    })
  })

/** The commands are those of `build-remote.cc` in Hydra's queue runner. */
test("nix: Hydra's queue runner uploads inputs, builds, and downloads the output", async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, mesh.directory)
  if (nix === undefined) return
  const node = await mesh.start({ name: 'one', role: 'root,worker,store' })
  const path = await derivationOf(nix, 'hydra', 'reader')
  const [output = ''] = await nix.lines('nix-store', '--realise', path)
  const derivation = parseDerivation(readFileSync(nix.root + path, 'latin1'), path)
  const odd = await outputOf(nix, derivation.inputDerivations[0]?.[0] ?? '')
  const closure = await nix.lines('nix-store', '--query', '--requisites', odd)
  const bytesOf = (...args: string[]): Buffer =>
    spawnSync('nix-store', ['--store', `local?root=${nix.root}`, ...args], { maxBuffer: Infinity })
      .stdout
  const exported = bytesOf('--export', ...closure)

  const broken = await connect(t, node.file.socket, 0x206)
  broken.send(4)
  broken.to.write(
    Buffer.from(exported.toString('latin1').replace('NIXE\0\0\0\0', 'NIXF\0\0\0\0'), 'latin1'),
  )
  assert.match(await broken.log, /MESH0210: an exported archive is followed by/)

  const { to, from, send, log } = await connect(t, node.file.socket, 0x206)
  send(1, 1, 1, closure)
  assert.deepEqual(await from.texts(), [])
  send(4)
  to.write(exported)
  assert.equal(await from.number(), 1)
  send(1, 1, 1, closure)
  assert.deepEqual(await from.texts(), closure)

  const { system, builder, args, env } = derivation
  send(8, path, 1, 'out', output, '', '', closure, system, builder, args, env.length, ...env.flat())
  send(7200, 36_000, 64 << 20, 0, 0)
  assert.deepEqual([await from.number(), await from.text(), await from.number()], [0, '', 1])
  await from.bytes(3 * 8)

  const archive = bytesOf('--dump', nix.root + output)
  send(2, [output])
  assert.deepEqual(
    [
      await from.text(),
      await from.text(),
      await from.texts(),
      await from.number(),
      await from.number(),
    ],
    [output, path, [odd], archive.length, archive.length],
  )
  assert.equal(await from.text(), `sha256:${nixHash({ sha256: sha256(archive) })}`)
  assert.deepEqual([await from.text(), (await from.texts()).length, await from.text()], ['', 1, ''])
  send(3, output)
  assert.deepEqual(await from.bytes(archive.length), archive)
  to.end()
  assert.equal(await log, 'compiling\n')
})
