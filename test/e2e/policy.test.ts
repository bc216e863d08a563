/** Tests a workstation that lends its CPUs: builds get fewer while its user is active, and none is killed. */
import assert from 'node:assert/strict'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { z } from 'zod'
import { NodeView, TopSnapshot } from '../../src/wire/api/api.ts'
import { FakeMachine } from '../node/machine/fake-machine.ts'
import { openMesh, submitted, until, type Daemon, type Mesh } from './meshes.ts'

/** Mimics a tool that respects its job count: runs that many processes per round, repeatedly. */
const ROUNDS = `until [ -e $PLACE/go ]; do
  n=$(cat $MESH_JOBS_FILE)
  echo "$(date +%s%3N) $n" >> $PLACE/$ME
  while [ $n -gt 0 ]; do sleep 0.05 & n=$((n - 1)); done
  wait
done
echo built > $out`

const graph = (place: string, name: string): string => `mesh = 1
[derivation.${name}]
builder = "/bin/sh"
args = ["-c", '''${ROUNDS}''']
sealed = false
env = { PLACE = "${place}", ME = "${name}" }
needs.cpus = { min = 1, max = 2 }
`

const SETTINGS = `[worker]
policy = "when-idle"

[worker.owner]
cpus = 1
`

interface Round {
  readonly atWallMs: number
  readonly jobs: number
}

function roundsOf(place: string, name: string): Round[] {
  let text = ''
  try {
    text = readFileSync(join(place, name), 'utf8')
  } catch {
    // It has not begun.
  }
  return text
    .split('\n')
    .slice(0, -1)
    .map((line) => {
      const [atWallMs = 0, jobs = 0] = line.split(' ').map(Number)
      return { atWallMs, jobs }
    })
}

/** Waits for a new round of the build with the given job count. */
function untilJobs(place: string, name: string, jobs: number): Promise<Round> {
  const before = roundsOf(place, name).length
  return until(`${name} to have ${jobs} jobs`, async () =>
    roundsOf(place, name)
      .slice(before)
      .find((round) => round.jobs === jobs),
  )
}

/** One workstation, whose owner has been away for an hour, with or without a parent. */
async function workstation(mesh: Mesh, machine: FakeMachine, parent?: Daemon) {
  const away = Date.now() - 3_600_000
  machine.session('2', { USER: 'ann', TYPE: 'tty', TTY: 'tty2', SEAT: 'seat0' })
  machine.typed('tty2', away)
  const config = join(mesh.directory, 'mesh.toml')
  writeFileSync(config, SETTINGS)
  const node = await mesh.start({
    name: 'desk',
    ...(parent === undefined
      ? { role: 'root,worker,store' }
      : { role: 'worker,store', parents: [parent], listen: 'none' }),
    cpus: 2,
    args: ['--isolation', 'host', '--config', config, '--machine-root', machine.root],
  })
  return {
    desk: mesh.desk(node),
    /** Simulates a keystroke and returns its time. */
    comesHome: (): number => {
      const nowMs = Date.now()
      machine.typed('tty2', nowMs)
      return nowMs
    },
    leaves: () => machine.typed('tty2', away),
  }
}

test('policy: a running build gets fewer CPUs when the user returns, and more when they leave', async (t) => {
  using machine = new FakeMachine()
  await using mesh = await openMesh(t)
  const place = mesh.directory
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const { comesHome, leaves } = await workstation(mesh, machine, root)
  const desk = mesh.desk(root)
  await desk.untilReady('desk')
  const following = desk.follow(
    'submit',
    desk.write('one.mesh.toml', graph(place, 'one')),
    '--json',
  )
  await untilJobs(place, 'one', 2)

  // test/node/machine/policy-controller.test.ts checks the delay, with a manual clock.
  const homeMs = comesHome()
  const tookMs = (await untilJobs(place, 'one', 1)).atWallMs - homeMs
  t.diagnostic(`from the key to fewer jobs: ${tookMs} ms`)
  await until('the offer to be less', async () => {
    const nodes = (await desk.ask(z.array(NodeView), '/api/nodes')) ?? []
    return nodes.find(({ name }) => name === 'desk')?.capacity.cpus === 1 ? true : undefined
  })
  const [node] = await desk.untilReady('desk')
  assert.deepEqual([node?.policy?.name, node?.policy?.cpus, node?.policy?.of], ['when-idle', 1, 2])
  const shown = await desk.mesh('nodes', 'show', 'desk')
  assert.match(
    shown.stdout,
    /policy +when-idle, 1 of 2 cpus: ann is at the machine \(tty2, idle \d+ s\)/,
  )
  const listed = await desk.mesh('nodes')
  assert.match(listed.stdout, /1 of 2 cpus: ann is at the machine/)
  const top = await desk.ask(TopSnapshot, '/api/top')
  assert.equal(top?.nodes.find(({ name }) => name === 'desk')?.policy?.cpus, 1)

  leaves()
  await untilJobs(place, 'one', 2)
  writeFileSync(join(place, 'go'), '')
  const ended = await following.ended
  assert.equal(ended.code, 0, ended.stderr)
  assert.deepEqual(submitted(ended).jobs, { built: 1, cached: 0, failed: 0, cancelled: 0 })
  assert.equal((await desk.job('one')).attempts.length, 1)
})

test('policy: with fewer CPUs than builds, the newest build is paused and resumes later', async (t) => {
  using machine = new FakeMachine()
  await using mesh = await openMesh(t)
  const place = mesh.directory
  const { desk, comesHome, leaves } = await workstation(mesh, machine)
  await desk.untilReady('desk')
  const one = desk.follow('submit', desk.write('one.mesh.toml', graph(place, 'one')), '--json')
  await untilJobs(place, 'one', 2)
  const two = desk.follow('submit', desk.write('two.mesh.toml', graph(place, 'two')), '--json')
  await untilJobs(place, 'two', 1)
  await untilJobs(place, 'one', 1)

  comesHome()
  // The second build may finish its current round. After that, only the first build makes progress.
  await until('the second build to stand still', async () => {
    const before = roundsOf(place, 'two').length
    for (let rounds = 0; rounds < 5; rounds += 1) await untilJobs(place, 'one', 1)
    return roundsOf(place, 'two').length === before ? true : undefined
  })
  for (const name of ['one', 'two'])
    assert.equal((await desk.job(name)).attempts.at(-1)?.state, 'building', name)

  leaves()
  await untilJobs(place, 'two', 1)
  writeFileSync(join(place, 'go'), '')
  for (const following of [one, two]) {
    const ended = await following.ended
    assert.equal(ended.code, 0, ended.stderr)
  }
  for (const name of ['one', 'two']) assert.equal((await desk.job(name)).attempts.length, 1, name)
})
