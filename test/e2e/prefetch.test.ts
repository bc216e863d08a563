/** Workers, also those of the last release, get inputs before the jobs that need them exist. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { appendFileSync, existsSync, mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { run } from '../../scripts/cluster.ts'
import { EARLY_BATCH_BYTES } from '../../src/client/upload/early-upload.ts'
import { releasedPrograms } from '../compat/released.ts'
import { MESH } from '../support/programs.ts'
import { blobPathAt } from '../support/rot.ts'
import { openMesh, problem, until, type Daemon, type Mesh } from './meshes.ts'
import { openNix } from './nix/nix.ts'

const has = (node: Daemon, bytes: Uint8Array): boolean => existsSync(blobPathAt(node, bytes))
/** Waits until each node has one of the blobs. */
const untilAt = (nodes: readonly Daemon[], blobs: readonly Uint8Array[]): Promise<unknown> =>
  until(
    'a blob to arrive',
    async () => nodes.every((node) => blobs.some((bytes) => has(node, bytes))) || undefined,
  )

/** Fills more than one part of an upload. Which files that has depends on the order in which they are hashed. */
function writeToolchain(directory: string): Buffer[] {
  mkdirSync(directory, { recursive: true })
  const files = Array.from({ length: 5 }, () => randomBytes(EARLY_BATCH_BYTES / 4))
  for (const [at, bytes] of files.entries()) writeFileSync(join(directory, `${at}`), bytes)
  return files
}

async function startFarm(mesh: Mesh, programs: { root?: string; second?: string } = {}) {
  const of = (directory?: string) => (directory === undefined ? {} : { programs: directory })
  const root = await mesh.start({ name: 'root', role: 'root', ...of(programs.root) })
  const worker = { role: 'worker', cpus: 1, parents: [root] }
  const [dev, ...workers] = await Promise.all([
    mesh.start({ name: 'dev', role: 'client', parents: [root] }),
    mesh.start({ name: 'w1', ...worker }),
    mesh.start({ name: 'w2', ...worker, ...of(programs.second) }),
  ])
  const desk = mesh.desk(dev)
  await desk.untilReady('w1', 'w2')
  return { desk, workers }
}

const job = (name: string, script: string, more = ''): string =>
  `[derivation.${name}]\nbuilder = "/bin/sh"\nargs = ["-c", '${script}']\nsealed = false\n${more}\n`
const compilesWith = (tools: string, more = ''): string =>
  ['a', 'b']
    .map((name) =>
      job(name, `cat $tools/2 > $out # ${name}`, `inputs.tools = { path = "${tools}" }\n${more}`),
    )
    .join('')

/** Adds a derivation after `a` that the client refuses only when it is about to submit. */
async function uploadOnly(desk: ReturnType<Mesh['desk']>, jobs: string): Promise<void> {
  const variables = Array.from({ length: 40 }, (_, at) => `env.V${at} = "${'x'.repeat(60_000)}"`)
  const refused = job('huge', ':', `inputs.a = { output = "a" }\n${variables.join('\n')}`)
  const graph = desk.write('tools.mesh.toml', `mesh = 1\n${jobs}${refused}`)
  assert.equal(problem(await desk.mesh('submit', graph, '--json')).code, 'MESH0211')
}

test('prefetch: inputs travel ahead of their jobs', async (t) => {
  await using mesh = await openMesh(t)
  const { desk, workers } = await startFarm(mesh, { second: await releasedPrograms() })

  await t.test('shared inputs go to the workers before the request is submitted', async () => {
    const files = writeToolchain(join(desk.directory, 'tools'))
    await uploadOnly(desk, compilesWith('./tools'))
    await untilAt(workers, files)
  })

  await t.test('an output goes to the worker of the dependency that still runs', async () => {
    const graph = `mesh = 1
      ${job('quick', 'head -c 300000 /dev/zero > $out')}
      ${job('slow', 'sleep 600')}
      ${job('both', 'cat $a $b > $out', 'inputs.a = { output = "quick" }\ninputs.b = { output = "slow" }')}`
    const { child, ended } = desk.follow('submit', desk.write('join.mesh.toml', graph))
    await untilAt(workers, [Buffer.alloc(300_000)])
    child.kill('SIGINT')
    await ended
  })
})

test('prefetch: a source of Nix goes to the workers before the next is hashed', async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, mesh.directory)
  if (nix === undefined) return
  const { desk, workers } = await startFarm(mesh)
  const files = writeToolchain(join(nix.directory, 'tools'))
  writeFileSync(
    join(nix.directory, 'two.nix'),
    `with import ./prelude.nix; let first = name: mk name { tools = ./tools; } "echo > $out"; in
     mk "last" { a = first "a"; b = first "b"; late = builtins.toFile "late" "text"; } "echo > $out"`,
  )
  const [drv = ''] = await nix.lines('nix-instantiate', 'two.nix')
  const inputs = await nix.lines('nix-store', '--query', '--references', drv)
  appendFileSync(nix.root + (inputs.find((path) => path.endsWith('-late')) ?? ''), 'changed')
  assert.equal(problem(await desk.mesh('submit', nix.root + drv, '--json')).code, 'MESH0502')
  await untilAt(workers, files)
})

test('prefetch: a worker gets no input of a job that it may not run', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,worker', cpus: 1 })
  const worker = await mesh.start({ name: 'w1', role: 'worker', cpus: 1, parents: [root] })
  const desk = mesh.desk(root)
  await desk.untilReady('root', 'w1')
  const order = [MESH, 'secret', 'set', 'key', '--tag', 'release']
  const set = await run('/bin/sh', ['-c', 'echo of-the-test | "$0" "$@"', ...order], {
    cwd: desk.directory,
    env: desk.env,
  })
  assert.equal(set.code, 0, set.stderr)
  const [withSecret = [], withFeature = [], open = []] = ['secret', 'feature', 'open'].map((name) =>
    writeToolchain(join(desk.directory, name)),
  )
  // Only the coordinator knows which tag a secret requires.
  await uploadOnly(desk, compilesWith('./secret', 'run.credentials = ["key"]'))
  desk.write('small', 'text')
  await uploadOnly(
    desk,
    job('a', ':', 'inputs.x = { path = "./small" }') +
      job('b', ':', 'inputs.x = { path = "./feature" }\nneeds.features = ["tag:release"]'),
  )
  await uploadOnly(desk, compilesWith('./open'))
  await untilAt([worker], open)
  const arrived = [withSecret, withFeature].map((files) => files.some((one) => has(worker, one)))
  assert.deepEqual(arrived, [false, false])
})
