/** On real nodes with small stores, sources are never lost, and outputs that give way are built again. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { existsSync, readFileSync, rmSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { blobPathAt } from '../support/rot.ts'
import { until, freePort, openMesh, tcp, type Daemon, type Desk, type Mesh } from './meshes.ts'

const MB = 1_000_000
const QUOTA = ['--quota', String(10 * MB)]
const has = (node: Daemon, bytes: Uint8Array): boolean => existsSync(blobPathAt(node, bytes))

const job = (name: string, script: string, more = ''): string =>
  `[derivation.${name}]\nbuilder = "/bin/sh"\nargs = ["-c", "${script}"]\n${more}\n`

async function succeed(desk: Desk, ...args: readonly string[]): Promise<string> {
  const { code, stdout, stderr } = await desk.mesh(...args)
  assert.equal(code, 0, stderr)
  return stdout.trim()
}

const detach = (desk: Desk, jobs: string, ...args: readonly string[]): Promise<string> =>
  succeed(
    desk,
    'submit',
    desk.write('g.mesh.toml', `mesh = 1\n${jobs}`),
    '--detach',
    '--wait-limit',
    '1h',
    ...args,
  )

/** Writes more than the quota. */
async function flood(mesh: Mesh, node: Daemon): Promise<void> {
  const desk = mesh.desk(node)
  for (let count = 0; count < 6; count++)
    await succeed(desk, 'put', desk.write('blob', randomBytes(2 * MB)))
}

test('holds: a store keeps the sources of a detached request without a root and across its restart, until the request ends', async (t) => {
  await using mesh = await openMesh(t)
  const rootOptions = {
    name: 'root',
    role: 'root',
    listen: tcp(await freePort()),
    isProcess: true,
  }
  const root = await mesh.start(rootOptions)
  const storeOptions = {
    name: 'store',
    role: 'store',
    parents: [root],
    args: QUOTA,
    isProcess: true,
  }
  const first = await mesh.start(storeOptions)
  const laptop = await mesh.start({ name: 'laptop', role: 'client', parents: [root] })
  const away = mesh.desk(laptop)
  const [large, small] = [randomBytes(2 * MB), randomBytes(100)]
  away.write('tree/large', large)
  away.write('small', small)
  const inputs = 'inputs.tree = { path = "tree" }\ninputs.small = { path = "small" }'
  const id = await detach(away, job('a', 'cat $tree/large $small > $out', inputs))
  await Promise.all([root.kill(), first.kill(), laptop.stop()])
  const store = await mesh.start(storeOptions)
  await flood(mesh, store)
  assert.deepEqual([has(store, large), has(store, small)], [true, true])

  const back = await mesh.start(rootOptions)
  await flood(mesh, store)
  await mesh.start({ name: 'w1', role: 'worker', parents: [back] })
  const desk = mesh.desk(back)
  await succeed(desk, 'wait', id, '-o', 'result')
  assert(readFileSync(join(desk.directory, 'result/a')).equals(Buffer.concat([large, small])))
  await until('its eviction', async () => {
    await flood(mesh, store)
    return !has(store, large)
  })
})

test('holds: a node keeps the sources of a request that waits for the root', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const laptopOptions = { name: 'laptop', role: 'client', parents: [root], args: QUOTA }
  const first = await mesh.start(laptopOptions)
  await root.stop()
  const desk = mesh.desk(first)
  const source = randomBytes(2 * MB)
  desk.write('source', source)
  const graph = `mesh = 1\n${job('a', 'cat $in > $out', 'inputs.in = { path = "source" }')}`
  const { child } = desk.start('submit', desk.write('g.mesh.toml', graph), '--detach')
  await desk.untilRequest('queued', ({ accepted }) => accepted === 'local')
  child.kill('SIGKILL')
  await first.stop()
  const laptop = await mesh.start(laptopOptions)
  await flood(mesh, laptop)
  assert(has(laptop, source))
})

test('holds: the outputs of a request that needs an absent node give way, and are built again when it comes', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store,worker', args: QUOTA })
  const desk = mesh.desk(root)
  const names = ['a', 'b', 'c', 'd']
  const parts = names.map((name) => job(name, `head -c ${2 * MB} /dev/urandom > $out # ${name}`))
  const inputs = names.map((name) => `inputs.${name} = { output = "${name}" }\n`).join('')
  const last = job('last', 'cat $a $b $c $d | wc -c > $out', `${inputs}needs.features = ["gpu"]`)
  const id = await detach(desk, parts.join('') + last, '-A', 'last')
  await desk.untilRequest('stalled', ({ counts }) => counts.built === 4)
  const other = desk.write(
    'o.mesh.toml',
    `mesh = 1\n${job('other', `head -c ${7 * MB} /dev/urandom > $out`)}`,
  )
  await succeed(desk, 'submit', other, '-o', 'other')
  await mesh.start({ name: 'gpu', role: 'worker', parents: [root], args: ['--feature', 'gpu'] })
  await succeed(desk, 'wait', id, '-o', 'result')
  assert.equal(desk.read('result/last'), `${8 * MB}\n`)
})

test('holds: lost outputs are built again for a client whose store takes them only one by one', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store,worker' })
  const desk = mesh.desk(root)
  const sizes = [0, 1, 2, 3, 4].map((at) => 4 * MB + at)
  const id = await detach(
    desk,
    sizes.map((size, at) => job(`j${at}`, `head -c ${size} /dev/zero > $out`)).join(''),
  )
  await desk.untilRequest('done', ({ state }) => state === 'done')
  for (const size of sizes.slice(3)) rmSync(blobPathAt(root, Buffer.alloc(size)))
  const client = mesh.desk(
    await mesh.start({ name: 'laptop', role: 'client', parents: [root], args: QUOTA }),
  )
  await client.untilRequest('seen through the root', ({ state }) => state === 'done')
  await succeed(client, 'wait', id, '-o', 'result')
  assert.deepEqual(
    sizes.map((_, at) => statSync(join(client.directory, `result/j${at}`)).size),
    sizes,
  )
})
