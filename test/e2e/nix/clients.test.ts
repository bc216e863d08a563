/** An unmodified Nix that builds on the mesh, and fetches from any of its nodes. */
import assert from 'node:assert/strict'
import { readdirSync, readFileSync, rmSync } from 'node:fs'
import { basename, join } from 'node:path'
import { test } from 'node:test'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { MESH, MESH_SERVE } from '../../support/programs.ts'
import { openMesh, until } from '../meshes.ts'
import { lacksNix, openNix, type Nix } from './nix.ts'
import { run } from '../../../scripts/cluster.ts'
import { lacks } from '../../support/needs.ts'
import { SignedHttpsTransport } from '../../../src/client/remote/signed-https-transport.ts'
import { killProcess } from '../../../src/proc/signal-processes.ts'
import { ask, contextOf, memberOf } from '../../node/nodes-here.ts'
import { uploadSource } from './upload-source.ts'

const builders = (program: string): string =>
  `ssh://localhost?remote-program=${program} x86_64-linux,aarch64-linux - 100 1 big-parallel`

/** Runs nix-build as a user would, except for the locations of the store and the daemon. */
const buildBy = (nix: Nix, socket: string, ...args: readonly string[]): ReturnType<Nix['run']> =>
  nix.run('nix-build', ['--no-out-link', '-j0', '--builders', builders(MESH_SERVE), ...args], {
    MESH_SOCKET: socket,
  })

/** Processes with such a command line that use this daemon. */
const processesOf = (socket: string, commandLine: RegExp): number[] =>
  readdirSync('/proc')
    .map(Number)
    .filter((pid) => {
      const read = (name: string): string => {
        try {
          return readFileSync(`/proc/${pid}/${name}`, 'latin1')
        } catch {
          return '' // exited, or not a process
        }
      }
      return (
        commandLine.test(read('cmdline')) && read('environ').includes(`MESH_SOCKET=${socket}\0`)
      )
    })

test('nix: nix-build builds on the mesh without resending objects the mesh already has', async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, mesh.directory, { 'require-sigs': 'false' })
  if (nix === undefined) return
  const shared = join(mesh.directory, 'shared.sock')
  const root = await mesh.start({
    name: 'root',
    role: 'root,store',
    args: ['--shared-socket', shared],
  })
  const [node] = await Promise.all([
    mesh.start({ name: 'dev', role: 'client', parents: [root] }),
    mesh.start({ name: 'worker', role: 'worker', parents: [root] }),
  ])
  await mesh.desk(node).untilReady('worker')
  const { socket } = node.file
  await nix.instantiate('graph.nix')
  const built = await buildBy(nix, socket, 'graph.nix', '-A', 'top')
  assert.equal(built.code, 0, built.stderr)
  const top = built.stdout.trim()
  // Equal to what Nix makes itself.
  assert.equal((await nix.run('nix-store', ['-r', '--check', top])).code, 0)
  assert.equal((await mesh.desk(root).mesh('nodes', 'allow-supply', 'root')).code, 0)
  const refused = await nix.instantiate('refused.nix')
  const failed = await buildBy(nix, shared, 'refused.nix', '-A', 'exits')
  assert.equal(failed.code, 1)
  assert.match(failed.stderr, /this goes wrong/)
  assert.match(failed.stderr, /MESH0401: exit 3/)
  const logUrl = `${root.file.http}/nix/log/${basename(refused.get('exits') ?? '')}`
  await until('the log of what failed', async () => {
    const answer = await fetch(logUrl)
    return answer.ok && (await answer.text()) === 'this goes wrong\n' ? true : undefined
  })
  // The root's own user is an operator. The log is open to the client that asked for the build, and to no other.
  assert.equal((await ask(logUrl, { socketPath: shared })).status, 200)
  const login = await memberOf(t, { ready: root.file }, 'bob', 'client')
  using bob = await SignedHttpsTransport.open(contextOf(), login, new URL(login.url))
  const headers = { authorization: `Bearer ${bob.pass(60_000, null)}` }
  assert.equal((await ask(logUrl, { headers })).status, 403)
  const curl = ['--reuid=65534', '--clear-groups', 'curl', '-so/dev/null', '-w%{http_code}', logUrl]
  if (process.geteuid?.() === 0 && !lacks('setpriv', 'curl'))
    assert.equal((await run('setpriv', curl)).stdout, '403')

  // Another machine with the same derivations, which has none of the objects.
  const other = openNix(t, `${mesh.directory}/other`, {
    substitute: 'true',
    substituters: `${node.file.http}/nix`,
    'trusted-public-keys': (await (await fetch(`${node.file.http}/nix/public-key`)).text()).trim(),
  })
  assert(other)
  const derivation = (await other.instantiate('graph.nix')).get('top') ?? ''
  const fetched = await other.run('nix-build', ['--no-out-link', '-j0', 'graph.nix', '-A', 'top'])
  assert.equal(fetched.code, 0, fetched.stderr)
  assert.equal(fetched.stdout.trim(), top)
  assert.deepEqual(await other.known(top), await nix.known(top))
  // Another node queries the coordinator and fetches the log from the node that has it.
  const logged = await other.run('nix', ['log', derivation], {
    NIX_CONFIG: `experimental-features = nix-command\nsubstituters = ${root.file.http}/nix`,
  })
  assert.match(logged.stdout, /made the top/, logged.stderr)
  const unsigned = openNix(t, `${mesh.directory}/third`)
  const copied = await unsigned?.run('nix', ['copy', '--from', `${node.file.http}/nix`, top])
  assert.match(copied?.stderr ?? '', /lacks a valid signature/)
})

test('nix: clients of one node', { skip: lacksNix() }, async (t) => {
  await using mesh = await openMesh(t)
  const node = await mesh.start({ name: 'one', role: 'root,worker,store' })

  await t.test(
    'nix: objects the mesh has lost are uploaded again, and a closure can be copied from the mesh',
    async (sub) => {
      const nix = openNix(sub, join(mesh.directory, 'lost'), { 'require-sigs': 'false' })
      if (nix === undefined) return
      const { socket } = node.file
      const reading = (name: string): string[] => [
        '-E',
        `with import ./prelude.nix; let it = builtins.toFile "it" "soon lost"; in mk "${name}" { } "\${bb} cat \${it}; echo \${it} > $out"`,
      ]
      const store = `ssh://localhost?remote-program=${MESH_SERVE}`
      const env = { MESH_SOCKET: socket }
      await uploadSource(nix, 'soon lost', store, env)
      const digest = sha256('soon lost')
      rmSync(join(node.directory, 'store/blob', digest.slice(0, 2), digest))
      const failed = await buildBy(nix, socket, ...reading('second'))
      assert.match(failed.stderr, /the mesh has lost \S+-it: run the same command again/)
      const built = await buildBy(nix, socket, ...reading('second'))
      assert.equal(built.code, 0, built.stderr)

      const closure = await nix.run(
        'nix-store',
        ['--store', store, '-qR', built.stdout.trim()],
        env,
      )
      assert.match(closure.stdout, /^\S+-it\n\S+-second\n$/, closure.stderr)
    },
  )

  await t.test('nix: a build is cancelled when its client is killed', async (sub) => {
    const nix = openNix(sub, join(mesh.directory, 'killed'), { 'require-sigs': 'false' })
    if (nix === undefined) return
    const { socket } = node.file
    const desk = mesh.desk(node)
    // Kill the proxy or Nix itself with SIGKILL, so that neither can notify the daemon.
    for (const [program, victim] of [
      [MESH_SERVE, /^\S*mesh-serve-\w+\0/],
      [MESH_SERVE, /^nix-build\0/],
      [`${MESH}%20nix-serve`, /^nix-build\0/],
    ] as const) {
      const waiting = buildBy(nix, socket, '--builders', builders(program), 'slow.nix')
      await desk.untilJob('slow', 'building')
      for (const pid of processesOf(socket, victim)) killProcess(pid)
      await desk.untilJob('slow', 'cancelled')
      assert.notEqual((await waiting).code, 0)
    }
  })

  await t.test(
    'nix: clients of the same derivation share one build, and each gets the full log, even after it ends',
    async (sub) => {
      const nix = openNix(sub, join(mesh.directory, 'a'), { 'require-sigs': 'false' })
      const other = openNix(sub, join(mesh.directory, 'b'), { 'require-sigs': 'false' })
      if (nix === undefined || other === undefined) return
      const desk = mesh.desk(node)
      const earlier = new Set((await desk.jobs()).map(({ id }) => id))
      const first = buildBy(nix, node.file.socket, 'shared.nix')
      await desk.untilJob('shared', 'building')
      const both = await Promise.all([first, buildBy(other, node.file.socket, 'shared.nix')])
      for (const { code, stderr } of both) {
        assert.equal(code, 0, stderr)
        assert.match(stderr, /first words\n(?:.*\n)*last words/)
      }
      const later = openNix(sub, join(mesh.directory, 'c'), { 'require-sigs': 'false' })
      assert(later)
      const derivation = await later.lines('nix-instantiate', 'shared.nix')
      assert.equal((await buildBy(later, node.file.socket, 'shared.nix')).code, 0)
      const { stdout } = await later.run('nix', ['log', ...derivation])
      assert.equal(stdout, 'first words\nlast words\n')
      const jobs = (await desk.jobs()).filter(({ id }) => !earlier.has(id))
      const attempts = jobs.flatMap((job) => job.attempts.map(({ id }) => id))
      assert.equal(new Set(attempts).size, 1)
    },
  )
})

test('nix: the client shows why its build is waiting, and reports a lost daemon', async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, mesh.directory, { 'require-sigs': 'false' })
  if (nix === undefined) return
  const node = await mesh.start({ name: 'one', role: 'root,worker,store', isProcess: true })
  const desk = mesh.desk(node)
  const odd =
    'with import ./prelude.nix; mk "odd" { requiredSystemFeatures = [ "odd" ]; } "echo > $out"'
  const waiting = nix.start(
    'nix-build',
    ['--no-out-link', '-j0', '--builders', `${builders(MESH_SERVE)},odd`, '-E', odd],
    { MESH_SOCKET: node.file.socket },
  )
  await until('the reason', async () => waiting.output.stderr.includes('odd waits') || undefined)
  await desk.mesh('cancel', 'odd')
  assert.match(
    (await waiting.ended).stderr,
    /^mesh: odd waits: .*feature odd missing: mesh why j-\w+$/m,
  )
  const building = buildBy(nix, node.file.socket, 'slow.nix')
  await desk.untilJob('slow', 'building')
  await node.kill()
  assert.match((await building).stderr, /^mesh-serve: the mesh daemon has hung up: .*mesh status/m)
})
