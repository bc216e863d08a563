/** Packages get the whole worker as their job count, and the worker decides how many of their compilers run. */
import assert from 'node:assert/strict'
import { chmodSync, mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { JobWaitExplanation } from '../../src/wire/api/api.ts'
import { releasedPrograms } from '../compat/released.ts'
import { FakeMachine } from '../node/machine/fake-machine.ts'
import { lacksSandbox } from '../support/namespaces.ts'
import { lacks } from '../support/needs.ts'
import {
  makeFakeCompiler,
  startAll,
  uniqueMark,
  untilCompilers,
} from '../worker/throttle/fake-compilers.ts'
import { openMesh, submitted, until, type Desk, type Mesh } from './meshes.ts'
import { openNix } from './nix/nix.ts'

const OPTIONS = { skip: lacks('cc') }
const WHOLE = { max: 64, jobs: 'max' }

const jobOf = (script: string, needs: object = { cpus: WHOLE }, more: object = {}): object => ({
  builder: '/bin/sh',
  args: ['-c', script],
  needs,
  sealed: false,
  ...more,
})

const graphOf = (desk: Desk, derivation: object, name = 'g'): string =>
  desk.write(`${name}.json`, JSON.stringify({ mesh: 1, derivation }))

/** Returns a job without a sandbox whose compilers run until `release` is called. */
function compiling(mesh: Mesh, names: string) {
  const [mark, place] = [uniqueMark(), join(mesh.directory, 'place')]
  mkdirSync(place)
  const script = `cd ${place}; CC1=${makeFakeCompiler(place)}; ${startAll(mark, names)}; echo $MESH_JOBS > $out`
  return {
    job: jobOf(script),
    until: (expected: string) => untilCompilers(mark, expected),
    release: () => writeFileSync(join(place, 'go'), ''),
  }
}

/** Keeps one CPU of a worker until the result is called. */
async function occupy(mesh: Mesh, desk: Desk, features: string[] = []): Promise<() => void> {
  const [name, file] = [`busy${features.join()}`, join(mesh.directory, `end${features.join()}`)]
  const job = jobOf(`until [ -e ${file} ]; do sleep 0.1; done; echo > $out`, { features })
  await desk.mesh('submit', graphOf(desk, { [name]: job }, name), '--detach')
  await desk.untilJob(name, 'building')
  return () => writeFileSync(file, '')
}

test(
  'whole worker: on a busy worker, only a job that asks gets all its CPUs as the count, also from the last release',
  OPTIONS,
  async (t) => {
    await using mesh = await openMesh(t)
    const root = await mesh.start({ name: 'root', role: 'root,store' })
    const relay = await mesh.start({ name: 'relay', role: 'relay', parents: [root] })
    const worker = { role: 'worker', cpus: 2 }
    const programs = await releasedPrograms()
    await Promise.all([
      mesh.start({ ...worker, name: 'now', parents: [relay], args: ['--feature', 'now'] }),
      mesh.start({ ...worker, name: 'old', parents: [root], args: ['--feature', 'old'], programs }),
    ])
    const desk = mesh.desk(root)
    await desk.untilReady('now', 'old')
    const ends = [await occupy(mesh, desk, ['now']), await occupy(mesh, desk, ['old'])]
    const counts = (cpus: unknown, feature: string): object =>
      jobOf(
        `echo $MESH_JOBS $NIX_BUILD_CORES $(cat $MESH_JOBS_FILE) > $out # ${JSON.stringify([cpus, feature])}`,
        { cpus, features: [feature] },
      )
    const jobs = {
      whole: counts(WHOLE, 'now'),
      range: counts({ max: 64 }, 'now'),
      fixed: counts(1, 'now'),
      old: counts(WHOLE, 'old'),
    }
    assert.equal(submitted(await desk.mesh('submit', graphOf(desk, jobs), '--json')).state, 'done')
    assert.deepEqual(
      Object.keys(jobs).map((name) => desk.read(`result/${name}`).trim()),
      ['2 2 1', '1 1 1', '1 1 1', '2 2 1'],
    )
    for (const end of ends) end()
  },
)

test(
  'whole worker: a Nix builder gets all CPUs of a busy worker, unless it is serial @tools',
  OPTIONS,
  async (t) => {
    await using mesh = await openMesh(t)
    const nix = openNix(t, mesh.directory)
    if (nix === undefined) return
    const desk = mesh.desk(await mesh.start({ name: 'one', role: 'root,worker,store', cpus: 2 }))
    const end = await occupy(mesh, desk)
    const paths = await nix.lines(
      ...['nix-instantiate', '-E'],
      `with import ./prelude.nix; let cores = "echo $NIX_BUILD_CORES > $out"; in
      [ (mk "wide" { } cores) (mk "serial" { enableParallelBuilding = false; } cores) ]`,
    )
    const { code, stderr } = await desk.mesh('submit', ...paths.map((path) => nix.root + path))
    assert.equal(code, 0, stderr)
    assert.deepEqual([desk.read('result/wide'), desk.read('result/serial')], ['2\n', '1\n'])
    end()
  },
)

test(
  'whole worker: compilers yield to the user of a workstation, and users see why they wait',
  OPTIONS,
  async (t) => {
    using machine = new FakeMachine()
    await using mesh = await openMesh(t)
    const away = Date.now() - 3_600_000
    machine.session('2', { USER: 'ann', TYPE: 'tty', TTY: 'tty2', SEAT: 'seat0' })
    machine.typed('tty2', away)
    const config = join(mesh.directory, 'mesh.toml')
    writeFileSync(config, '[worker]\npolicy = "when-idle"\n[worker.owner]\ncpus = 1\n')
    const root = await mesh.start({ name: 'root', role: 'root,store' })
    const args = ['--isolation', 'host', '--config', config, '--machine-root', machine.root]
    await mesh.start({ name: 'desk', role: 'worker', parents: [root], cpus: 2, args })
    const desk = mesh.desk(root)
    await desk.untilReady('desk')
    const compilers = compiling(mesh, 'a b c d e')
    const following = desk.follow(
      'submit',
      graphOf(desk, { large: compilers.job }),
      '--progress',
      'plain',
    )
    await compilers.until('a b (c) (d) (e)')
    const { id } = await desk.job('large')
    const whyOnce = (waitsFor: string): Promise<string> =>
      until(`compilers that wait for ${waitsFor}`, async () => {
        const why = await desk.ask(JobWaitExplanation, `/api/jobs/${id}/why`)
        if (why?.load?.waitsFor !== waitsFor) return undefined
        const text = (await desk.mesh('why', id)).stdout.replaceAll(/\s+/g, ' ')
        return text.includes('paused') ? text : undefined
      })
    assert.match(
      await whyOnce('cpus'),
      /It uses \d\.\d CPUs and .* with a job count of 2; [2-4] compilers run, and [1-3] (is|are) paused because the other CPUs/,
    )
    await until(
      'the job shows it',
      async () => (await desk.job('large')).attempts[0]?.load?.waitsFor,
    )

    machine.typed('tty2', Date.now())
    await compilers.until('a (b) (c) (d) (e)')
    assert.match(
      await whyOnce('policy'),
      /1 compiler runs, and 4 are paused because the worker offers builds only part/,
    )
    machine.typed('tty2', away)
    // Pauses are too short to be seen while the clock is advanced.
    await mesh.advanceUntil(whyOnce('cpus'))
    await compilers.until('a b (c) (d) (e)')
    await mesh.advanceUntil(desk.untilRequest('five seconds old', ({ wallMs }) => wallMs > 5_000))
    compilers.release()
    const { code, stderr } = await following.ended
    assert.equal(code, 0, stderr)
    assert.match(stderr, /^ {2}farm +\S{10} \d+ % of [12] CPUs? busy\n {2}limited by \w/m)
  },
)

test(
  'whole worker: a build that runs out of memory succeeds with a lower count, which its next version gets at once',
  { ...OPTIONS, skip: OPTIONS.skip || lacksSandbox() },
  async (t) => {
    await using mesh = await openMesh(t)
    const args = ['--memory', '300MiB']
    const desk = mesh.desk(
      await mesh.start({ name: 'one', role: 'root,worker,store', cpus: 2, args }),
    )
    makeFakeCompiler(desk.directory)
    // These are tests, which are never paused. Each needs 200 MiB, and two of them run until they are killed.
    const script = `cp $program test; pids=; i=0
    while [ $i -lt $MESH_JOBS ]; do ./test t 200 & pids="$pids $!"; i=$((i + 1)); done
    sleep 1; until [ $MESH_JOBS = 1 ] || ! kill -0 $pids; do sleep 0.1; done
    touch go; for pid in $pids; do wait $pid || exit; done; echo $MESH_JOBS > $out`
    const attemptsOf = async (name: string): Promise<unknown> => {
      const more = { sealed: true, inputs: { program: { path: 'cc1' } }, env: { NAME: name } }
      const job = jobOf(script, { cpus: WHOLE, memory: '300 MiB' }, more)
      const { code, stderr } = await desk.mesh('submit', graphOf(desk, { [name]: job }))
      assert.equal(code, 0, stderr)
      assert.equal(desk.read(`result/${name}`), '1\n')
      return (await desk.job(name)).attempts.map(
        ({ state, measured }) => `${state} ${measured?.parallel?.jobs}`,
      )
    }
    assert.deepEqual(await attemptsOf('suite-1.0'), ['failed 2', 'done 1'])
    assert.deepEqual(await attemptsOf('suite-1.1'), ['done 1'])
  },
)

test(
  'whole worker: without root and cgroups compilers are paused, and none outlives a killed daemon',
  { ...OPTIONS, skip: OPTIONS.skip || lacks('setpriv') || lacksSandbox() },
  async (t) => {
    await using mesh = await openMesh(t)
    const isRoot = process.geteuid?.() === 0
    chmodSync(mesh.directory, 0o777)
    const asNobody =
      'chown -R 65534:65534 "$0"/one; HOME=$0 exec setpriv --reuid=65534 --regid=65534 --clear-groups "$@"'
    const within = isRoot ? ['sh', '-c', asNobody, mesh.directory] : []
    const node = await mesh.start({
      name: 'one',
      role: 'root,worker,store',
      cpus: 2,
      isProcess: true,
      within,
    })
    const desk = mesh.desk(node)
    makeFakeCompiler(desk.directory)
    const [inside, outside] = [uniqueMark(), uniqueMark()]
    const jobWith = (mark: string, sealed: boolean): object =>
      jobOf(
        `cp $CC1 cc1; CC1=./cc1; ${startAll(mark, 'a b c')}`,
        { cpus: WHOLE },
        { sealed, inputs: { CC1: { path: 'cc1' } } },
      )
    await desk.mesh(
      'submit',
      graphOf(desk, { one: jobWith(inside, true), two: jobWith(outside, false) }),
      '--detach',
    )
    for (const mark of [inside, outside]) await untilCompilers(mark, 'a (b) (c)')
    await node.kill()
    for (const mark of [inside, outside]) await untilCompilers(mark, '')
  },
)
