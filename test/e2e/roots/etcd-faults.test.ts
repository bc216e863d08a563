/** Tests roots whose etcd is rolled back or rejects requests, and restrictions that must survive a leader change. */
import assert from 'node:assert/strict'
import { cpSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { run } from '../../../scripts/cluster.ts'
import { Status } from '../../../src/wire/api/api.ts'
import { Workplace } from '../../cli/mesh-process.ts'
import { startEtcd } from '../../support/etcd.ts'
import { lacks, NEWER_ETCD } from '../../support/needs.ts'
import { MESH_NODE } from '../../support/programs.ts'
import { order, send } from '../caches/cache-client.ts'
import { openMesh, until, type Daemon } from '../meshes.ts'
import { printed, SeveralRoots, untilRootProblem, untilRoots } from './several-roots.ts'

const options = { skip: lacks('a newer etcd') }
const LEASE = ['--etcd-lease', '6s']
const setSecret = (root: Daemon, name: string) =>
  order(root, `secrets/${name}`, { tag: 'ci', value: 'YQ==', users: [] })

test(
  'roots: no write or access restriction is lost by an etcd restore followed by a fail-over',
  options,
  async (t) => {
    await using mesh = await openMesh(t)
    await using etcd = await startEtcd(mesh.directory, { count: 1, programs: NEWER_ETCD })
    const roots = new SeveralRoots(mesh)
    const ofEtcd = ['--etcd', etcd.urls.join(), ...LEASE]
    const r1 = await roots.start('r1', ...ofEtcd, '--vm-member', 'pr-*', '--registry', 'none')
    const r2 = await roots.add('r2', ...LEASE)
    const [first, second] = [mesh.desk(r1), mesh.desk(r2)]
    await untilRoots(first, 'r1:leader', 'r2:standby')
    const restore = await etcd.snapshot()
    await setSecret(r1, 'one')
    await printed(first, 'root', 'move', 'r2')
    await roots.leader('r1')
    await setSecret(r2, 'two')
    await etcd.kill(0)
    await printed(second, 'backup', 'without-etcd')
    await restore()
    await untilRoots(second, 'r1:standby', 'r2:leader')
    await setSecret(r2, 'three')

    assert.deepEqual((await second.ask(Status, '/api/status'))?.roles, ['root'])
    assert.match(await printed(second, 'root', 'ls'), /^setting: trust.vm-members = \["pr-\*"\]$/m)
    assert.match((await second.mesh('image', 'pull', 'localhost:1/app')).stderr, /registries.allow/)
    using stranger = new Workplace({})
    const token = await printed(second, 'token', 'create', '-q', '--role', 'client')
    assert.equal((await stranger.mesh('login', '--name', 'pr-1', token.trim())).code, 0)
    assert.doesNotMatch((await stranger.mesh('root', 'ls')).stdout, /setting/)
    assert.match(
      String((await send(`${roots.urlOf('r1')}/metrics`, {})).body),
      /^mesh_root_leader 0$/m,
    )

    await r2.stop()
    roots.running.delete('r2')
    await roots.leader()
    assert.deepEqual((await printed(first, 'secret', 'ls')).match(/^[a-z]+/gm), [
      'one',
      'three',
      'two',
    ])

    await t.test(
      'a removed root cannot rejoin, even under another name or after a backup is restored',
      async () => {
        cpSync(join(r2.directory, 'identity'), join(mesh.directory, 'identity-of-r2'), {
          recursive: true,
        })
        await printed(first, 'root', 'rm', 'r2')
        await assert.rejects(roots.start('r2', '--name', 'other'), /MESH0113/)
        await printed(first, 'backup', 'file')
        await run(MESH_NODE, [
          'restore',
          join(first.directory, 'file'),
          '--data',
          join(mesh.directory, 'restored'),
        ])
        const restored = await roots.start('restored', ...ofEtcd, '--etcd-prefix', '/again')
        await roots.leader('r1')
        cpSync(join(mesh.directory, 'identity-of-r2'), join(r2.directory, 'identity'), {
          recursive: true,
        })
        await assert.rejects(roots.start('r2', '--etcd-prefix', '/again'), /MESH0113/)
        await restored.stop()
      },
    )

    await t.test(
      'a restore with all roots stopped uses the older state, and the status reports the lost changes',
      async () => {
        await r1.stop()
        await restore()
        await roots.start('r1')
        await untilRootProblem(first, /^a restore has lost the changes from /)
        assert.doesNotMatch(await printed(first, 'secret', 'ls'), /three/)
      },
    )
  },
)

test('roots: a refused compaction and a full etcd are reported', options, async (t) => {
  await using mesh = await openMesh(t)
  const flags = ['--quota-backend-bytes=1000000', '--bcrypt-cost=4']
  await using etcd = await startEtcd(mesh.directory, { count: 1, programs: NEWER_ETCD, flags })
  for (const line of [
    'user add root:admin',
    'user grant-role root root',
    'user add mesh:secret',
    'role add mesh',
    'role grant-permission --prefix mesh readwrite /mesh/',
    'user grant-role mesh mesh',
    'auth enable',
  ])
    await etcd.control(...line.split(' '))
  const password = join(mesh.directory, 'password')
  writeFileSync(password, 'secret')
  const roots = new SeveralRoots(mesh)
  const root = await roots.start(
    'r1',
    '--etcd',
    etcd.urls.join(),
    '--etcd-user',
    'mesh',
    '--etcd-password-file',
    password,
    ...LEASE,
  )
  const desk = mesh.desk(root)
  const get = (path: string) => send(roots.urlOf('r1') + path, {})
  await untilRootProblem(desk, /compact its history.*--auto-compaction-retention/)
  assert.equal((await get('/readyz')).status, 200)

  await until(
    'etcd to be full',
    async () =>
      (await etcd.control('--user=root:admin', 'put', 'filler', 'x'.repeat(120_000))).code ||
      undefined,
  )
  await assert.rejects(setSecret(root, 'late'), /etcd/)
  assert.equal((await get('/readyz')).status, 503)
  assert.match(
    String((await get('/metrics')).body),
    /^mesh_etcd_usable 0$[^]*^mesh_etcd_compaction_refused 1$/m,
  )
})
