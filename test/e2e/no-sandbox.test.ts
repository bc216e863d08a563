/** A machine that refuses namespaces or mounts: what runs there, and what the user is told about the rest. */
import assert from 'node:assert/strict'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { DryRun } from '../../src/wire/api/api.ts'
import { Workplace } from '../cli/mesh-process.ts'
import { compileNoNamespaces, lacksSandbox } from '../support/namespaces.ts'
import { shell } from './compiles.ts'
import { openMesh, submitted, until } from './meshes.ts'

/** Writes a graph of three hermetic jobs. One that ran without a sandbox would create the returned file. */
function writeGraph(place: Workplace): string {
  const trace = join(place.directory, 'ran')
  const job = (name: string): string =>
    `[derivation.${name}]\nbuilder = "/bin/sh"\nargs = ["-c", "touch ${trace}; echo ${name} > $out"]\n`
  place.write(
    'g.toml',
    `mesh = 1\n${['a', 'b', 'c'].map(job).join('')}inputs.a = { output = "a.out" }\n`,
  )
  return trace
}

function assertToldOnce(text: string): void {
  for (const part of [
    /[Oo]peration not permitted|Permission denied|\w is [01]\b/g,
    /In Docker, start the container with .*?seccomp=unconfined/g,
    /sudo sysctl -w [\w.]+=\d/g,
  ])
    assert.equal(text.match(part)?.length, 1, `${part.source} in:\n${text}`)
}

test('no sandbox: a hermetic graph fails without a daemon, with one reason and its remedies', async () => {
  using place = new Workplace({ MESH_IGNORE_CHANGES: '/usr,/var/lib/dpkg' })
  const trace = writeGraph(place)
  const filter = compileNoNamespaces(place.directory)
  const { code, stdout, stderr } = await shell(
    place,
    `${filter} docker mesh submit --standalone --json g.toml`,
  )
  assert.equal(code, 4, stderr)
  assertToldOnce(stderr)
  assertToldOnce(stdout)
  assert.equal(stderr.match(/error\[MESH0301\]/g)?.length, 1, stderr)
  assert.doesNotMatch(stderr, /mesh status| why /)
  assert.equal(existsSync(trace), false)
})

test(
  'no sandbox: each way to submit tells the reason once, and a worker with a sandbox ends the wait',
  { skip: lacksSandbox() },
  async (t) => {
    await using mesh = await openMesh(t)
    const root = await mesh.start({ name: 'root', role: 'root,store' })
    const within = [compileNoNamespaces(mesh.directory), 'ubuntu']
    const noble = await mesh.start({
      name: 'noble',
      role: 'worker,client',
      parents: [root],
      within,
    })
    const desk = mesh.desk(root)
    await desk.untilReady('noble')
    const trace = writeGraph(desk)

    for (const flags of [
      '--no-wait',
      '--no-wait --progress quiet',
      '--no-wait --progress tty',
      '--dry-run',
      '--detach',
    ]) {
      const { stdout, stderr } = await desk.mesh('submit', ...flags.split(' '), 'g.toml')
      assertToldOnce(stdout + stderr)
    }
    const own = mesh.desk(noble)
    own.write(
      'open.toml',
      'mesh = 1\n[derivation.a]\nbuilder = "/bin/sh"\nargs = ["-c", ": > $out"]\nsealed = false\n',
    )
    const dry = await own.mesh('submit', '--dry-run', '--json', 'open.toml')
    assert.deepEqual(DryRun.parse(JSON.parse(dry.stdout)).derivations[0]?.nodes, ['noble'])
    const open = await own.mesh('submit', 'open.toml')
    assert.match(open.stderr, /1 job ran without a sandbox, because there is none on noble\n/)

    const plain = desk.follow('submit', '--json', 'g.toml')
    const waiting = [
      plain,
      desk.follow('submit', '--progress', 'quiet', '-o', 'quiet', 'g.toml'),
      desk.follow('run', '--', 'true'),
    ]
    await until(
      'the remedies',
      async () => waiting.every(({ output }) => output.stderr.includes('sysctl')) || undefined,
    )
    await mesh.start({ name: 'other', role: 'worker', parents: [root] })
    for (const { ended } of waiting) {
      const { code, stderr } = await ended
      assert.equal(code, 0, stderr)
      assertToldOnce(stderr)
    }
    assert.equal(submitted(await plain.ended).hints, undefined)
    assert.equal(existsSync(trace), false)
  },
)
