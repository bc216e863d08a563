/** Migrates a mesh's state to a three-member etcd cluster, fails its leader in various ways, and migrates back. */
import assert from 'node:assert/strict'
import { existsSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { lastJson, run } from '../../../scripts/cluster.ts'
import { RequestView, Status } from '../../../src/wire/api/api.ts'
import { PackageHistory } from '../../../src/wire/api/sets.ts'
import { Workplace } from '../../cli/mesh-process.ts'
import { releasedPrograms } from '../../compat/released.ts'
import { startEtcd } from '../../support/etcd.ts'
import { lacks } from '../../support/needs.ts'
import { MESH_NODE } from '../../support/programs.ts'
import { certify } from '../../support/test-authority.ts'
import { CacheClient, makeToken, order } from '../caches/cache-client.ts'
import { openJobClient } from '../job-client.ts'
import { joinRoot } from '../join-root.ts'
import { openMesh, problem, submitted, until } from '../meshes.ts'
import { printed, SeveralRoots, untilRoots } from './several-roots.ts'

const options = { skip: lacks('etcd', 'etcdctl', 'openssl') }
/** A busy test machine must not end a term by itself. */
const LEASE = ['--etcd-lease', '6s']

test('roots: a mesh keeps working after its leading root fails', options, async (t) => {
  await using mesh = await openMesh(t)
  await using etcd = await startEtcd(mesh.directory)
  const roots = new SeveralRoots(mesh)
  const alone = await roots.start('r1')
  const roles = { w1: 'worker,store', dev: 'client,operator', stolen: 'worker' }
  await Promise.all(
    Object.entries(roles).map(([name, role]) => joinRoot(mesh, alone, { name, role })),
  )
  const [w1, dev] = await Promise.all([
    mesh.start({ name: 'w1', cpus: 2, args: ['--isolation', 'host'] }),
    mesh.start({ name: 'dev', listen: 'none' }),
  ])
  const desk = mesh.desk(dev)
  await order(alone, 'secrets/upload', {
    tag: 'ci',
    value: Buffer.from('hunter2').toString('base64'),
    users: [],
  })
  await order(alone, 'caches/main', {})
  const writer = await makeToken(alone, { name: 'ci', mayWrite: true })
  const cache = new CacheClient(w1.file.http, { token: writer.text })
  await until('the cache', async () => (await cache.put('key', 'value')) === 200 || undefined)

  /** Each step builds on the one before, so the first failure ends the test. */
  const step = async (name: string, take: () => Promise<void>): Promise<void> => {
    let taken = Promise.resolve()
    await t.test(name, () => (taken = take()))
    await taken
  }

  const recorded: string[] = []
  /** Starts a build that notes each of its runs, and ends when it is released. */
  const hold = async (name: string, client: Workplace = desk) => {
    const [runs, gate] = [
      join(mesh.directory, `${name}.runs`),
      join(mesh.directory, `${name}.gate`),
    ]
    const script = `echo run >> ${runs}; until [ -e ${gate} ]; do sleep 0.1; done; echo ${name} > $out`
    const graph = `mesh = 1\n[derivation.${name}]\nbuilder = "/bin/sh"\nargs = ["-c", '${script}']\nenv.PATH = "/usr/bin:/bin"\nsealed = false\n`
    const { ended } = client.start(
      'submit',
      '--json',
      client.write(`${name}.mesh.toml`, graph),
      ...(client === desk ? ['--set', 'all'] : []),
    )
    await Promise.race([
      until(`${name} to run`, async () => existsSync(runs) || undefined),
      ended.then(({ stdout, stderr }) => assert.fail(stdout + stderr)),
    ])
    return async () => {
      writeFileSync(gate, '')
      assert.equal(submitted(await ended).state, 'done')
      assert.equal(readFileSync(join(client.directory, 'result', name), 'utf8'), `${name}\n`)
      assert.equal(readFileSync(runs, 'utf8'), 'run\n', 'the running build was adopted')
      if (client === desk) recorded.push(name)
      for (const [at, one] of recorded.entries())
        assert.equal(
          (await desk.ask(PackageHistory, `/api/sets/all/package?name=${one}`))?.lastSuccess?.run,
          at + 1,
          `the set has ${one}`,
        )
    }
  }

  /** Starts a build that runs one job after another in a slot, until the returned function checks and ends it. */
  const keepBuilding = async (name: string) => {
    // A real build would compile locally after 15 s, or at once between two slots. This client has no such fallback.
    const build = await openJobClient(t, dev, { name, awaitsRoot: true })
    let [total, directCount, isOver] = [0, 0, false]
    const work = async (): Promise<void> => {
      await using _ = build
      for (;;) {
        const job = `${name}${total++}`
        const ending = await build.run(job, `sleep 0.2; echo ${job} | tee $out`, t.signal)
        assert.equal(await build.textOf(ending), `${job}\n`)
        if (ending.blobs !== undefined) directCount += 1
        if (isOver) return
      }
    }
    const working = work()
    const untilDirect = () => {
      directCount = 0
      return Promise.race([
        working,
        until('jobs in a slot', async () => directCount >= 2 || undefined),
      ])
    }
    await untilDirect()
    return async () => {
      await untilDirect()
      isOver = true
      await working
      const view = await until('the build', () =>
        desk.ask(RequestView, `/api/requests/${build.id}`),
      )
      const { counts } = view
      assert.deepEqual(
        [view.state, counts.total, counts.built + counts.cached],
        ['done', total, total],
      )
      assert.equal(await printed(desk, 'logs', `${name}2`), `${name}2\n`)
    }
  }

  await step('it moves to etcd by one flag, and gets standbys by tokens', async () => {
    const release = await hold('moving')
    await roots.kill('r1')
    await roots.start('r1', '--etcd', etcd.urls.join(), ...LEASE)
    await Promise.all([roots.add('r2', ...LEASE), roots.add('r3', ...LEASE)])
    await untilRoots(desk, 'r1:leader', 'r2:standby', 'r3:standby')
    await release()
    assert.doesNotMatch(
      (await etcd.control('get', '--prefix', '/mesh')).stdout,
      /hunter2|upload|moving/,
    )
    assert.equal(
      problem(await desk.mesh('token', 'create', '--role', 'root', '--json')).code,
      'MESH0603',
    )
    const standby = mesh.desk(roots.running.get('r2') ?? assert.fail())
    assert.match(await printed(standby, 'root', 'ls'), /^r1 +leader +127\.0\.0\.1:\d+ /m)
    for (const command of [['status'], ['root', 'move', 'r3']])
      assert.match(
        problem(await standby.mesh(...command, '--json')).message,
        /r2 is a standby; r1 leads/,
      )
    await until(
      'the members to know all roots',
      async () =>
        [w1, dev].every(({ directory }) =>
          /r2[^]*r3/.test(readFileSync(join(directory, 'identity/roots'), 'latin1')),
        ) || undefined,
    )
  })

  using ann = new Workplace({})
  await step("a leader's machine is lost, with etcd's own leader", async () => {
    const token = await printed(desk, 'token', 'create', '-q', '--role', 'client')
    assert.equal((await ann.mesh('login', '--name', 'ann', token.trim())).code, 0)
    const release = await hold('burning')
    await printed(desk, 'nodes', 'revoke', 'stolen')
    const member = await etcd.leader()
    const endBuild = await keepBuilding('lost')
    await Promise.all([roots.kill('r1'), etcd.kill(member)])
    rmSync(join(mesh.directory, 'r1'), { recursive: true })
    await roots.leader()
    await release()
    await endBuild()
    etcd.start(member)
    assert.match(await printed(desk, 'secret', 'ls'), /^upload +ci /m)
    assert.match(await printed(desk, 'members'), /^stolen .*revoked/m)
    assert.partialDeepStrictEqual(lastJson(await ann.mesh('whoami', '--json')), {
      user: 'ann',
      root: 'r1',
    })
    assert.match((await desk.mesh('status')).stdout, /the root r1 is offline/)
    assert.doesNotMatch(await printed(desk, 'root', 'rm', 'r1'), /r1/)
  })

  await step('a paused leader is replaced, and comes back as a standby', async () => {
    const paused = await roots.leader()
    const release = await hold('paused', ann)
    const endBuild = await keepBuilding('moves')
    process.kill(paused.pid, 'SIGSTOP')
    try {
      await roots.leader(paused.name)
      await release()
    } finally {
      process.kill(paused.pid, 'SIGCONT')
    }
    await untilRoots(
      desk,
      ...['r2', 'r3'].map((name) => `${name}:${name === paused.name ? 'standby' : 'leader'}`),
    )
    const again = await hold('moved')
    assert.match(
      await printed(desk, 'root', 'move', paused.name),
      new RegExp(`^${paused.name} +leader`, 'm'),
    )
    // The former leader is still starting again when it is named.
    for (const name of [paused.name === 'r2' ? 'r3' : 'r2', paused.name]) {
      await untilRoots(
        desk,
        ...['r2', 'r3'].map((one) => `${one}:${one === name ? 'standby' : 'leader'}`),
      )
      assert.match(await printed(desk, 'root', 'move', name), new RegExp(`^${name} +leader`, 'm'))
    }
    await again()
    await endBuild()
  })

  await step(
    'without a quorum builds go on, caches are read, and the status says why',
    async () => {
      const release = await hold('waiting')
      const endBuild = await keepBuilding('quorum')
      await Promise.all([etcd.kill(0), etcd.kill(1)])
      await until('the problem', async () =>
        (await desk.ask(Status, '/api/status'))?.problems.find((text) =>
          /^etcd at .*running builds go on/.test(text),
        ),
      )
      assert.equal(await cache.get('key'), 'value')
      assert.match(
        problem(await desk.mesh('nodes', 'revoke', 'ann', '--json')).message,
        /ann is revoked .* could not store that/,
      )
      assert.notEqual((await ann.mesh('whoami')).code, 0)
      for (const member of [0, 1]) etcd.start(member)
      await release()
      await endBuild()
    },
  )

  await step(
    'a rotated CA key reaches the next leader, which an older worker finds too',
    async () => {
      const leader = await roots.leader()
      await joinRoot(mesh, leader, { name: 'old', role: 'worker' })
      const old = await mesh.start({
        name: 'old',
        cpus: 1,
        listen: 'none',
        programs: await releasedPrograms(),
      })
      assert.equal(
        (await run(MESH_NODE, ['authority', 'rotate', '--data', leader.directory])).code,
        0,
      )
      const exported = async ({ directory }: typeof leader) =>
        (await run(MESH_NODE, ['authority', 'export', '--data', directory])).stdout
      await leader.stop()
      const stale = await run(MESH_NODE, ['authority', 'rotate', '--data', leader.directory])
      assert.match(stale.stderr, /only the running leader/)
      roots.running.delete(leader.name)
      const next = await roots.leader()
      assert.equal(await exported(next), await exported(leader))
      await mesh.desk(next).untilReady('w1', 'old')
      // In this worker's sandbox, a build of `hold` would not see its gate.
      await old.stop()
    },
  )

  await step('it moves back to one root by one command', async () => {
    const last = await roots.leader()
    const release = await hold('leaving')
    const leave = () =>
      run(MESH_NODE, ['leave-etcd', '--data', last.directory, '--name', last.name])
    assert.equal((await leave()).code, 69)
    await last.stop()
    const left = await leave()
    assert.equal(left.code, 0, left.stderr)
    assert.match(left.stderr, /as --name r1/)
    assert.equal((await etcd.control('get', '--prefix', '/mesh', '--keys-only')).stdout, '')
    await roots.start(last.name, '--name', 'r1')
    await release()
    assert.match(await printed(desk, 'members'), /^ann .*revoked/m)
    assert.equal((await untilRoots(desk, 'r1:leader')).engine, 'level')
  })
})

test(
  'roots: all roots start from the same key file, with etcd TLS and authentication',
  options,
  async (t) => {
    await using mesh = await openMesh(t)
    const tls = certify(mesh.directory, '127.0.0.1')
    await using etcd = await startEtcd(mesh.directory, { count: 1, tls })
    for (const line of [
      'user add root:admin',
      'user grant-role root root',
      'user add mesh:secret',
      'role add mesh',
      'role grant-permission --prefix mesh readwrite /ci/',
      'user grant-role mesh mesh',
      'auth enable',
    ])
      await etcd.control(...line.split(' '))
    const file = (name: string, text: string): string => {
      writeFileSync(join(mesh.directory, name), text)
      return join(mesh.directory, name)
    }
    const access = [
      ...[
        '--etcd',
        new URL(etcd.urls[0] ?? '').host,
        '--etcd-prefix',
        '/ci',
        '--etcd-user',
        'mesh',
        ...LEASE,
      ],
      ...['--etcd-ca', tls.authority, '--etcd-cert', tls.certificate, '--etcd-key', tls.key],
      ...['--etcd-password-file', file('password', 'secret\r\n')],
    ]
    const roots = new SeveralRoots(mesh)
    const keyed = [...access, '--root-key-file', file('key', `${'k'.repeat(40)}\n`)]
    await Promise.all([roots.start('a', ...keyed), roots.start('b', ...keyed)])
    const leader = await roots.leader()
    await order(leader, 'caches/main', {})
    await assert.rejects(roots.start('stranger', ...access), /MESH0112/)
    await leader.stop()
    roots.running.delete(leader.name)
    assert.match(await printed(mesh.desk(await roots.leader()), 'cache', 'ls'), /^main /m)

    const standby = await roots.start(leader.name, ...keyed)
    const desk = mesh.desk(standby)
    await printed(desk, 'backup', 'mesh.backup')
    const data = join(mesh.directory, 'restored')
    assert.equal(
      (await run(MESH_NODE, ['restore', join(desk.directory, 'mesh.backup'), '--data', data])).code,
      0,
    )
    await assert.rejects(roots.start('restored', ...access), /etcd has a state of this mesh/)
    const restored = await roots.start('restored', ...access, '--etcd-prefix', '/ci/again')
    assert.equal(restored.file.peerId, leader.file.peerId)
    roots.running.clear()
    roots.running.set('restored', restored)
    assert.match(await printed(mesh.desk(await roots.leader()), 'cache', 'ls'), /^main /m)
  },
)
