/** On real nodes with full stores, prefetches, further copies and trees that cannot fit leave the cached blobs alone. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { existsSync } from 'node:fs'
import { test } from 'node:test'
import { Status } from '../../src/wire/api/api.ts'
import { cidOf, refOfBytes, sha256 } from '../../src/wire/core/digest.ts'
import { encodeTree } from '../../src/wire/core/tree.ts'
import { blobPathAt } from '../support/rot.ts'
import { openMesh, problem, submitted, until, type Daemon, type Mesh } from './meshes.ts'

const MB = 1_000_000
const has = (node: Daemon, bytes: Uint8Array): boolean => existsSync(blobPathAt(node, bytes))
const job = (name: string, script: string, more = ''): string =>
  `[derivation.${name}]\nbuilder = "/bin/sh"\nargs = ["-c", "${script}"]\nsealed = false\n${more}\n`

function writeFiles(desk: ReturnType<Mesh['desk']>, name: string, count: number, size: number) {
  const files = Array.from({ length: count }, () => randomBytes(size))
  for (const [at, bytes] of files.entries()) desk.write(`${name}/${at}`, bytes)
  return files
}

/** Fills 85 % of a quota. Returns a function that counts the blobs which are gone since. */
async function fill(mesh: Mesh, node: Daemon, quotaBytes: number): Promise<() => number> {
  const desk = mesh.desk(node)
  const files = writeFiles(desk, 'old', 17, quotaBytes / 20)
  assert.equal((await desk.mesh('put', 'old')).code, 0)
  return () => files.filter((bytes) => !has(node, bytes)).length
}

test('optional writes: a full keeper reports a large output, and takes a stream of small ones', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({
    name: 'root',
    role: 'root,store',
    args: ['--quota', `${10 * MB}`],
  })
  await mesh.start({ name: 's2', role: 'store', parents: [root] })
  const desk = mesh.desk(await mesh.start({ name: 'w1', role: 'worker', parents: [root] }))
  await desk.untilReady('w1')
  const evicted = await fill(mesh, root, 10 * MB)
  /** Only the keeper copies the outputs, since they are not requested. */
  const build = async (scripts: readonly string[]): Promise<void> => {
    const steps = scripts.map((script, at) => job(`s${at}`, script))
    const inputs = scripts.map((_, at) => `inputs.s${at} = { output = "s${at}" }`)
    desk.write(
      'g.mesh.toml',
      `mesh = 1\n${steps.join('')}${job('last', 'echo > $out', inputs.join('\n'))}`,
    )
    const { code, stderr } = await desk.mesh('submit', 'g.mesh.toml', '-A', 'last')
    assert.equal(code, 0, stderr)
  }

  await build([`mkdir $out; for at in 1 2 3 4 5; do head -c ${MB} /dev/urandom > $out/$at; done`])
  const reported = await until('the copy to be refused, or to evict', async () =>
    evicted() > 0 ? 'evicted' : (await desk.ask(Status, '/api/status'))?.copies?.problems[0],
  )
  assert.match(reported, /^root \(output\): .* 4\.8 MiB would evict too much/)
  assert.equal(evicted(), 0)

  const sizes = Array.from({ length: 8 }, (_, at) => 600_000 + at)
  await build(sizes.map((size) => `head -c ${size} /dev/zero > $out`))
  await until(
    'the small outputs to be copied',
    async () => sizes.every((size) => has(root, Buffer.alloc(size))) || undefined,
  )
})

test('optional writes: a refused copy does not count as a holder of an input', async (t) => {
  await using mesh = await openMesh(t)
  const args = ['--quota', `${10 * MB}`]
  const root = await mesh.start({ name: 'root', role: 'root,store', args })
  const store = await mesh.start({ name: 's2', role: 'store', parents: [root], args })
  const worker = await mesh.start({ name: 'w1', role: 'worker', parents: [root], args })
  const desk = mesh.desk(root)
  await desk.untilReady('w1')
  for (const node of [root, store]) await fill(mesh, node, 10 * MB)
  const files = [0, 1, 2, 3].map((at) => Buffer.alloc(MB + at))
  const listing = encodeTree(
    files.map((bytes, at) => ({
      name: `${at}`,
      entry: { kind: 'file', ...refOfBytes(bytes), executable: false },
    })),
  )
  const write = files.map(({ length }, at) => `head -c ${length} /dev/zero > $out/${at}`)
  const first = job('tree', `mkdir $out; ${write.join('; ')}`)
  const last = job('last', 'echo > $out', 'inputs.tree = { output = "tree" }')
  desk.write('g.mesh.toml', `mesh = 1\n${first}${last}`)
  assert.equal((await desk.mesh('submit', 'g.mesh.toml', '-A', 'last')).code, 0)
  await until(
    'the keepers to have the listing',
    async () => [root, store].every((node) => has(node, listing)) || undefined,
  )

  // A store node copies its sources to no other node.
  const dev = mesh.desk(await mesh.start({ name: 's3', role: 'client,store', parents: [root] }))
  await dev.untilReady('w1')
  const input = `inputs.tree = { cid = "${cidOf(sha256(listing), 'object')}" }`
  dev.write(
    'g.mesh.toml',
    `mesh = 1\n${job('late', 'cat $tree/* > $out', `${input}\nneeds.features = ["gate"]`)}`,
  )
  const waiting = dev.mesh('submit', 'g.mesh.toml')
  await until('the job', async () => (await desk.jobs()).find(({ name }) => name === 'late'))
  const own = mesh.desk(worker)
  for (let round = 0; round < 6; round++) {
    writeFiles(own, 'new', 1, 2 * MB)
    assert.equal((await own.mesh('put', 'new')).code, 0)
  }
  await mesh.start({ name: 'w2', role: 'worker', parents: [root], args: ['--feature', 'gate'] })
  const { code, stderr } = await waiting
  assert.equal(code, 0, stderr)
})

test('optional writes: a full worker refuses a large prefetch', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const worker = { role: 'worker', parents: [root] }
  const [full, roomy] = await Promise.all([
    mesh.start({ name: 'full', ...worker, cpus: 2, args: ['--quota', `${30 * MB}`] }),
    mesh.start({ name: 'roomy', ...worker, cpus: 1 }),
  ])
  const desk = mesh.desk(await mesh.start({ name: 'dev', role: 'client', parents: [root] }))
  await desk.untilReady('full', 'roomy')
  const evicted = await fill(mesh, full, 30 * MB)
  const files = writeFiles(desk, 'tools', 5, 4.2 * MB)
  // The client refuses the last derivation only after the upload, so that no job runs.
  const variables = Array.from({ length: 40 }, (_, at) => `env.V${at} = "${'x'.repeat(60_000)}"`)
  const users = ['a', 'b'].map((name) =>
    job(name, `: ${name}`, 'inputs.tools = { path = "tools" }'),
  )
  const refused = job('huge', ':', `inputs.a = { output = "a" }\n${variables.join('\n')}`)
  desk.write('g.mesh.toml', `mesh = 1\n${users.join('')}${refused}`)
  assert.equal(problem(await desk.mesh('submit', 'g.mesh.toml', '--json')).code, 'MESH0211')
  // The larger worker is asked first.
  await until(
    'the prefetch to arrive',
    async () => files.some((one) => has(roomy, one)) || undefined,
  )
  assert.equal(evicted(), 0)
})

test('optional writes: an input tree that exceeds the store evicts nothing', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const args = ['--quota', `${10 * MB}`]
  const worker = await mesh.start({ name: 'w1', role: 'worker', parents: [root], args })
  const desk = mesh.desk(root)
  await desk.untilReady('w1')
  const evicted = await fill(mesh, worker, 10 * MB)
  writeFiles(desk, 'large', 12, MB)
  desk.write(
    'g.mesh.toml',
    `mesh = 1\n${job('a', ':', 'inputs.x = { path = "large" }\nrun.retries = 0')}`,
  )
  const { failures } = submitted(await desk.mesh('submit', 'g.mesh.toml', '--json'))
  assert.match(JSON.stringify(failures), /MESH0503/)
  assert.equal(evicted(), 0)
})
