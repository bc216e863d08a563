/** The root is killed while clients at another node wait: `mesh cc` goes on without it, and the others say what they wait for. */
import assert from 'node:assert/strict'
import { existsSync } from 'node:fs'
import { get } from 'node:http'
import { join } from 'node:path'
import { test } from 'node:test'
import { EXIT } from '../../src/base/errors.ts'
import { Status } from '../../src/wire/api/api.ts'
import { lacks } from '../support/needs.ts'
import { MESH_SERVE } from '../support/programs.ts'
import { freePort, openMesh, startPair, tcp, until } from './meshes.ts'
import { openNix } from './nix/nix.ts'

const LOST = /the root cannot be reached: .* the root is back/

/** It takes the only CPU until it is cancelled. */
const GRAPH = `mesh = 1
[derivation.first]
builder = "/bin/sh"
args = ["-c", "echo begun; exec sleep 600"]
`

const untilSaid = (who: string, text: () => string, pattern: RegExp): Promise<boolean> =>
  until(`${who} to say ${pattern}`, async () => pattern.test(text()) || undefined)

test(
  'lost root: every waiting client reports that the root is unreachable',
  { skip: lacks('gcc') },
  async (t) => {
    await using mesh = await openMesh(t)
    const options = { name: 'root', role: 'root', listen: tcp(await freePort()), isProcess: true }
    const root = await mesh.start(options)
    const { dev, desk } = await startPair(mesh, root, { cpus: 1, isSealed: true })
    desk.write('graph.mesh.toml', GRAPH)
    desk.write('a.c', `int a;\n/* ${'a'.repeat(1024)} */\n`)
    const submit = desk.follow('submit', 'graph.mesh.toml', '--progress', 'quiet')
    const { request } = await desk.untilJob('first', 'building')
    const clients = {
      submit,
      wait: desk.follow('wait', request),
      logs: desk.follow('logs', '-f', (await desk.job('first')).id),
      run: desk.follow('run', '--', 'echo', 'ran'),
    }
    const cc = desk.follow('cc', 'gcc', '-c', 'a.c')
    let page = ''
    const path = `/api/live?watch=/api/requests/${request}/events`
    const live = get({ socketPath: dev.file.socket, path }, (response) =>
      response
        .on('data', (bytes: Buffer) => (page += bytes.toString()))
        .on('error', () => undefined),
    )
    t.after(() => live.destroy())
    // `mesh cc` has two jobs: the compile, and the check of its compiler.
    await until('all to be submitted', async () => (await desk.jobs()).length === 4 || undefined)
    await untilSaid('the page', () => page, /running/)
    await untilSaid('wait', () => clients.wait.output.stderr, /first/)
    await untilSaid('logs', () => clients.logs.output.stdout, /begun/)

    await root.kill()
    const compiled = await cc.ended
    assert.deepEqual(
      [compiled.code, compiled.stderr],
      [0, 'mesh cc: compiled here: the root cannot be reached\n'],
    )
    assert(existsSync(join(desk.directory, 'a.o')))
    for (const [name, { output }] of Object.entries(clients))
      await untilSaid(name, () => output.stderr, LOST)
    await untilSaid('the page', () => page, LOST)
    const shell = await desk.mesh('shell', 'first', '--', 'true')
    assert.equal(shell.code, 69, shell.stderr)

    await mesh.start(options)
    await untilSaid(
      'wait',
      () => clients.wait.output.stderr,
      / the root is back\n[^]* the root is back$/m,
    )
    assert.equal((await desk.mesh('cancel', request)).code, 0)
    assert.equal((await submit.ended).code, EXIT.cancelled)
    const ran = await clients.run.ended
    assert.deepEqual([ran.code, ran.stdout], [0, 'ran\n'])
  },
)

test('lost root: Nix shows why its build is waiting', async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, mesh.directory)
  if (nix === undefined) return
  const root = await mesh.start({ name: 'root', role: 'root,store', isProcess: true })
  const { dev, desk } = await startPair(mesh, root, { isSealed: true })
  const builder = `ssh://localhost?remote-program=${MESH_SERVE} x86_64-linux,aarch64-linux - 1`
  const expression = 'with import ./prelude.nix; mk "slow" { } "echo begun; ${bb} sleep 600"'
  const client = nix.start('nix-build', ['-j0', '--builders', builder, '-E', expression], {
    MESH_SOCKET: dev.file.socket,
  })
  t.after(() => client.child.kill('SIGKILL'))
  await untilSaid('Nix', () => client.output.stderr, /^begun$/m)
  await root.kill()
  await untilSaid('Nix', () => client.output.stderr, LOST)
  // The node survives a client that disconnects in the middle of a log.
  client.child.kill('SIGTERM')
  await client.ended
  assert.notEqual(await desk.ask(Status, '/api/status'), undefined)
})
