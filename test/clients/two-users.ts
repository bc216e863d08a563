/**
 * Two users build redis over a link of 30 ms, while a workstation's user returns, a worker is killed and the root restarts.
 * Needs root. MESH_TEST_REDIS names the sources; without it they are downloaded from Debian.
 */
import assert from 'node:assert/strict'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import * as z from 'zod'
import { openSlowLink } from '../../bench/support/slow-link.ts'
import { RequestView } from '../../src/wire/api/api.ts'
import { lastBuild, outcomesOf, projectDirectory, succeeds } from '../e2e/compiles.ts'
import { openMesh, until } from '../e2e/meshes.ts'
import { FakeMachine } from '../node/machine/fake-machine.ts'
import { lacks } from '../support/needs.ts'
import { withWarmProcess } from '../support/warm-process.ts'
import { joinHost, startRoot } from '../../scripts/printed-lines.ts'

const USERS = ['ann', 'bob']
const FETCH = join(import.meta.dirname, '../../bench/redis/fetch.sh')
const SUMS = "find . -name '*.o' | sort | xargs sha256sum"
const argumentsOf = (user: string) =>
  `-s MALLOC=libc OPTIMIZATION=-O0 DEBUG= DEBUG_FLAGS= SOURCE_DATE_EPOCH=1 CFLAGS=-DUSER_${user}`

test(
  'two users get equal CPU shares, and object files identical to those of a local build',
  { skip: lacks('gcc', 'make') },
  async (t) => {
    await using link = await openSlowLink()
    await using mesh = await openMesh(t)
    using machine = new FakeMachine()
    using project = projectDirectory()
    using stack = new DisposableStack()
    const ofRoot = { name: 'root', role: 'root', within: link.farm.within }
    const root = await startRoot(mesh, ofRoot)
    const config = join(mesh.directory, 'mesh.toml')
    writeFileSync(config, '[worker]\npolicy = "when-idle"\n[worker.owner]\ncpus = 1\n')
    machine.session('2', { USER: 'eve', TYPE: 'tty', TTY: 'tty2', SEAT: 'seat0' })
    machine.typed('tty2', Date.now() - 3_600_000)
    const worker = (at: number, name: string, cpus: number, ...args: string[]) =>
      joinHost(mesh, root, { name, cpus, args, within: link.workers[at]?.within ?? assert.fail() })
    const [victim] = await Promise.all([
      worker(0, 'w1', 1),
      worker(1, 'w2', 1),
      worker(2, 'station', 2, '--config', config, '--machine-root', machine.root),
    ])
    const users = await Array.fromAsync(USERS, async (name, at) => {
      const { within } = at === 0 ? link.developer : link.colleague
      const desk = mesh.desk(await joinHost(mesh, root, { name, role: 'client', within }))
      stack.use(withWarmProcess(desk))
      return { name, desk }
    })
    const atRoot = mesh.desk(root)
    await atRoot.untilReady('w1', 'w2', 'station', ...USERS)
    const given = process.env['MESH_TEST_REDIS']
    const obtain = given === undefined ? `${FETCH} ${project.path}` : `cp -a ${given} redis`
    await succeeds(atRoot, `cd ${project.path} && ${obtain} && cp -a redis ann && cp -a redis bob`)

    const building = Promise.all(
      users.map(({ name, desk }) =>
        succeeds(
          desk,
          `cd ${project.path}/${name} && mesh make -j8 ${argumentsOf(name)} >&2 && ${SUMS}`,
        ),
      ),
    )
    const untilBuilt = async (count: number) => {
      const reached = until(
        `${count} compiles`,
        async () => {
          const built = ((await atRoot.ask(z.array(RequestView), '/api/requests')) ?? []).map(
            ({ counts }) => counts.built,
          )
          return built.reduce((sum, one) => sum + one, 0) >= count ? built : undefined
        },
        600_000,
      )
      const built = await Promise.race([
        reached,
        building.then(() => assert.fail('the builds ended early')),
      ])
      t.diagnostic(`compiles of each user: ${built.join(', ')}`)
      return built
    }
    await untilBuilt(40)
    machine.typed('tty2', Date.now())
    await untilBuilt(80)
    await victim.kill()
    await untilBuilt(130)
    await root.kill()
    await startRoot(mesh, ofRoot)
    const shares = await untilBuilt(220)
    const builds = await building
    assert(shares.length === 2 && Math.min(...shares) > 0.75 * Math.max(...shares), shares.join())

    const local = await succeeds(
      atRoot,
      `cd ${project.path}/redis && make -j2 ${argumentsOf('none')} >&2 && ${SUMS}`,
    )
    for (const { stdout } of builds) assert.equal(stdout, local.stdout)
    for (const { desk } of users) {
      const report = await lastBuild(desk)
      t.diagnostic(
        JSON.stringify([
          outcomesOf(report),
          report.local.map(({ reason, count }) => [reason, count]),
        ]),
      )
      assert(report.counts.remote > 0.9 * (report.counts.remote + report.counts.local))
    }
  },
)
