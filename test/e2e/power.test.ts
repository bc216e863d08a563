/** A machine that has work is switched off, sleeps while jobs wait for it, and builds them when it is on again. */
import assert from 'node:assert/strict'
import { chmodSync, existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { openMesh, until } from './meshes.ts'

const graph = (name: string, line: string): string => `mesh = 1
[derivation.${name}]
builder = "/bin/sh"
args = ["-c", "${line}; echo ${name} > $out"]
sealed = false
`

test('power: a machine finishes its jobs, powers off, and is powered on for a waiting job', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const startWorker = () =>
    mesh.start({
      name: 'w1',
      role: 'worker',
      listen: 'none',
      isProcess: true,
      parents: [root],
      args: ['--isolation', 'host'],
    })
  // This node has no listener, so it fetches its commands.
  const lab = await mesh.start({ name: 'lab', role: 'store', listen: 'none', parents: [root] })
  const worker = await startWorker()
  const desk = mesh.desk(root)
  await desk.untilReady('w1', 'lab')
  const [gate, plug] = [join(desk.directory, 'gate'), join(desk.directory, 'plug')]
  // The power script simulates switching off by killing the worker process.
  mkdirSync(join(lab.directory, 'power'))
  const script = `#!/bin/sh\necho $power_mode > ${plug}\n[ $power_mode = on ] || kill -9 ${worker.pid}\n`
  const path = join(lab.directory, 'power/plug')
  const added = ['machine', 'add', 'w1', '--power', 'script:plug', '--via', 'lab']
  const absent = await desk.mesh(...added)
  assert.equal(absent.code, 5)
  assert(absent.stderr.includes(`lab switches the machine, and has no program ${path}\n`))
  writeFileSync(path, script, { mode: 0o644 })
  assert.match((await desk.mesh(...added)).stderr, /may not be executed\n.*chmod \+x/)
  chmodSync(path, 0o755)
  const { code: addCode, stdout: addOut } = await desk.mesh(...added)
  assert.deepEqual([addCode, addOut], [0, 'lab switches w1: mesh power on w1\n'])

  desk.write('first.mesh.toml', graph('first', `until [ -e ${gate} ]; do sleep 0.1; done`))
  const first = desk.start('submit', 'first.mesh.toml').ended
  await desk.untilJob('first', 'building')
  const off = desk.follow('power', 'off', 'w1')
  await until(
    'the drain',
    async () => /its node finishes its running jobs/.test(off.output.stderr) || undefined,
  )
  assert.match((await desk.mesh('power', 'status', 'w1', '--detach')).stdout, /it comes after off/)
  desk.write('later.mesh.toml', graph('later', ':'))
  assert.equal((await desk.mesh('submit', 'later.mesh.toml', '--detach')).code, 0)
  assert(!existsSync(plug))
  writeFileSync(gate, '')
  assert.equal((await first).code, 0)
  const { code, stdout } = await off.ended
  assert.deepEqual([code, stdout], [0, 'w1: off\n'])

  const why = await until('the machine to sleep', async () => {
    const said = (await desk.mesh('why', 'later')).stdout
    return said.includes('sleeping') ? said : undefined
  })
  assert.match(
    why,
    /waiting for power: the 1 matching node is off: w1 \(sleeping: switched off: mesh power on w1\)/,
  )
  // The autoscaler powers the machine on, because a job is waiting for it.
  const plan = await desk.mesh('autoscale')
  assert.match(
    plan.stdout,
    /^w1 +off +no +be on +no machine that is on could build later$/m,
    plan.stderr,
  )
  assert.equal(readFileSync(plug, 'utf8'), 'off\n')
  const waking = await desk.mesh('autoscale', 'on', 'w1')
  assert.equal(waking.code, 0, waking.stderr)
  await until(
    'the machine to be on',
    async () => readFileSync(plug, 'utf8') === 'on\n' || undefined,
  )
  await startWorker()
  await desk.untilRequest(
    'done',
    ({ name, state }) => name === 'later.mesh.toml' && state === 'done',
  )
  const listed = await desk.mesh('power', 'ls', '--json')
  assert.deepEqual(
    JSON.parse(listed.stdout).map(
      ({ action, state }: Record<string, string>) => `${action} ${state}`,
    ),
    ['on done', 'status failed', 'off done'],
  )
})
