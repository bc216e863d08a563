/** Tests setting the CPUs of running jobs and nodes from the root, with real daemons. */
import assert from 'node:assert/strict'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { JobView } from '../../src/wire/api/api.ts'
import { CpuOverridesView } from '../../src/wire/machines/cpu-overrides.ts'
import { lastJson } from '../../scripts/cluster.ts'
import { openMesh, until, type Desk } from './meshes.ts'

const graph = (parts: Readonly<Record<string, { script: string; cpus: string }>>): string =>
  ['mesh = 1']
    .concat(
      Object.entries(parts).map(
        ([name, { script, cpus }]) => `
[derivation.${name}]
builder = "/bin/sh"
args = ["-c", '''${script}''']
sealed = false
needs.cpus = ${cpus}`,
      ),
    )
    .join('\n')

/** Returns a script that signals its start and then waits for a file. */
const waitFor = (desk: Desk, name: string): string =>
  `: > ${join(desk.directory, `${name}.began`)}; until test -e ${join(desk.directory, `${name}.go`)}; do sleep 0.1; done; echo ok > $out`

async function hasCpus(desk: Desk, name: string, cpus: number): Promise<JobView> {
  return until(`${name} to have ${cpus}`, async () => {
    const job = (await desk.jobs()).find((one) => one.name === name)
    return job?.attempts.at(-1)?.cpus === cpus ? job : undefined
  })
}

test('slots: a new CPU count applies to a running job immediately, and another job gets the freed CPUs', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const desk = mesh.desk(root)
  const args = ['--isolation', 'host']
  // Every test machine has at least two CPUs.
  const worker = { role: 'worker,store', listen: 'none', cpus: 2, parents: [root], args }
  await mesh.start({ name: 'w1', ...worker })
  await desk.untilReady('w1')
  const parts = { wide: { script: waitFor(desk, 'wide'), cpus: '{ min = 1, max = 2 }' } }
  const following = desk.follow('submit', desk.write('g.mesh.toml', graph(parts)), '--json')
  await until('wide to begin', async () =>
    existsSync(join(desk.directory, 'wide.began')) ? true : undefined,
  )
  await hasCpus(desk, 'wide', 2)
  const set = await desk.mesh('slots', 'wide', '1', '--json')
  assert.equal(set.code, 0, set.stderr)
  assert.equal(JobView.parse(lastJson(set)).slots?.cpus, 1)
  const job = await hasCpus(desk, 'wide', 1)
  const list = CpuOverridesView.parse(lastJson(await desk.mesh('slots', '--json')))
  assert.deepEqual(
    list.jobs.map(({ name, cpus, has }) => [name, cpus, has]),
    [['wide', 1, 1]],
  )
  const shown = await desk.mesh('jobs', 'show', job.id)
  assert.match(shown.stdout, /slots +1 CPU, set by \S+/)
  const why = await desk.mesh('why', job.id)
  assert.match(why.stdout, /1 of the 1 CPU that \S+ wants it to have/)
  const other = { one: { script: waitFor(desk, 'one'), cpus: '1' } }
  desk.write('one.go', '')
  const second = await desk.mesh('submit', desk.write('h.mesh.toml', graph(other)), '-o', 'second')
  assert.equal(second.code, 0, second.stderr)
  assert.equal((await desk.mesh('slots', job.id, 'auto')).code, 0)
  await hasCpus(desk, 'wide', 2)
  desk.write('wide.go', '')
  const ended = await following.ended
  assert.equal(ended.code, 0, ended.stderr)
  const over = await desk.mesh('slots', job.id, '2')
  assert.equal(over.code, 2, over.stdout)
  assert.match(over.stderr, /is done: it neither waits nor runs/)
})

test("slots: limiting a node's CPUs kills no jobs, and holds back new ones until the limit is lifted", async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const desk = mesh.desk(root)
  const args = ['--isolation', 'host']
  const worker = { role: 'worker,store', listen: 'none', cpus: 2, parents: [root], args }
  const w1 = await mesh.start({ name: 'w1', ...worker })
  await desk.untilReady('w1')
  const parts = Object.fromEntries(
    ['a', 'b', 'c'].map((name) => [name, { script: waitFor(desk, name), cpus: '1' }]),
  )
  const file = desk.write('g.mesh.toml', graph(parts))
  const following = desk.follow('submit', file, '--json')
  const began = (): string[] =>
    ['a', 'b', 'c'].filter((name) => existsSync(join(desk.directory, `${name}.began`)))
  await until('two to begin', async () => (began().length === 2 ? true : undefined))
  const set = await desk.mesh('slots', 'w1', '1', '--until', '1h', '--reason', 'at my desk')
  assert.equal(set.code, 0, set.stderr)
  assert.match(set.stdout, /w1: 1 CPU for builds for/)
  const node = await until('w1 to say that it has one', async () => {
    const [row] = (await desk.untilReady('w1')).filter(({ name }) => name === 'w1')
    return row?.capacity.cpus === 1 ? row : undefined
  })
  assert.deepEqual([node.slots?.cpus, node.slots?.reason], [1, 'at my desk'])
  // Both jobs keep running, and the third does not start when the first finishes.
  const [first, second] = began()
  assert(first !== undefined && second !== undefined)
  desk.write(`${first}.go`, '')
  await desk.untilJob(first, 'done')
  assert.equal(began().length, 2)
  const unset = await desk.mesh('slots', 'w1', 'auto')
  assert.match(unset.stdout, /their default number of CPUs again/)
  await until('the third to begin', async () => (began().length === 3 ? true : undefined))
  for (const name of ['a', 'b', 'c']) desk.write(`${name}.go`, '')
  const ended = await following.ended
  assert.equal(ended.code, 0, ended.stderr)
  const codeOf = async (...operands: readonly string[]): Promise<number> =>
    (await mesh.desk(w1).mesh('slots', ...operands)).code
  assert.deepEqual(
    [await codeOf('nobody', '1'), await codeOf('nobody'), await codeOf('w1')],
    [5, 5, 0],
  )
})
