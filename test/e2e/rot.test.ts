/** Tests bit rot on a node's disk: corrupt blobs are detected, and results built from them are rebuilt. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { chmodSync, readFileSync, utimesSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { sha256 } from '../../src/wire/core/digest.ts'
import { rotAt } from '../support/rot.ts'
import { openMesh, problem, submitted, until, type Daemon, type Desk } from './meshes.ts'

const SOURCE = 'source\n'

/** Corrupts a blob as a disk would, without changing its metadata. */
function rotSource({ directory }: Pick<Daemon, 'directory'>, source = SOURCE): void {
  const digest = sha256(Buffer.from(source))
  const path = join(directory, 'store/blob', digest.slice(0, 2), digest)
  assert.equal(readFileSync(path, 'utf8'), source)
  chmodSync(path, 0o644)
  writeFileSync(path, `r${source.slice(1)}`)
  utimesSync(path, 1, 1)
  chmodSync(path, 0o444)
}

/** Three jobs that take the same source. */
function writeGraph(desk: Desk): void {
  desk.write('source', SOURCE)
  const job = (name: string): string => `[derivation.${name}]
builder = "/bin/sh"
args = ["-c", "{ echo ${name}; cat $source; } > $out"]
inputs.source = { path = "source" }
sealed = false
`
  desk.write('graph.mesh.toml', `mesh = 1\n${['a', 'b', 'c'].map(job).join('')}`)
}

/** Gives the output, and how many jobs were built for it. */
async function build(desk: Desk, name: string): Promise<readonly [output: string, built: number]> {
  const out = `${name}-${Math.random()}`
  const ended = await desk.mesh('submit', 'graph.mesh.toml', '-A', name, '-o', out, '--json')
  assert.equal(ended.code, 0, ended.stderr)
  return [desk.read(join(out, name)), submitted(ended).jobs.built]
}

test('bit rot: a stored source file that is corrupted while the node is stopped does not cause a wrong output', async (t) => {
  await using mesh = await openMesh(t)
  const options = { name: 'n', role: 'root,worker,store', listen: 'none' }
  const before = await mesh.start(options)
  const desk = mesh.desk(before)
  writeGraph(desk)
  assert.deepEqual(await build(desk, 'a'), [`a\n${SOURCE}`, 1])
  await before.stop()
  rotSource(before)
  const between = await mesh.start(options)
  // The client sends its own file, since the store has lost it.
  assert.deepEqual(await build(desk, 'b'), [`b\n${SOURCE}`, 1])

  // Corruption of an already verified blob can cause a wrong output, unless the scrubber finds it first. After a
  // restart, the node detects it and drops the results built from it.
  rotSource(between)
  await build(desk, 'c')
  await between.stop()
  await mesh.start(options)
  assert.equal((await build(desk, 'c'))[0], `c\n${SOURCE}`)
  assert.deepEqual(await build(desk, 'c'), [`c\n${SOURCE}`, 0])
})

test('bit rot: when a worker finds a corrupt blob, the root drops the results built from it', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const options = { name: 'w1', role: 'worker', listen: 'none', parents: [root] }
  const before = await mesh.start(options)
  const desk = mesh.desk(root)
  await desk.untilReady('w1')
  writeGraph(desk)
  await build(desk, 'a')
  rotSource(before)
  await build(desk, 'b')
  await before.stop()
  await mesh.start(options)
  await desk.untilReady('w1')
  // It gets the right source from the root.
  assert.deepEqual(await build(desk, 'c'), [`c\n${SOURCE}`, 1])
  await until('the wrong result to be forgotten', async () => {
    const [output] = await build(desk, 'b')
    return output === `b\n${SOURCE}` || undefined
  })
})

test('bit rot: the store drops a corrupt blob that a client reports', async (t) => {
  await using mesh = await openMesh(t)
  const node = await mesh.start({ name: 'n', role: 'root,store' })
  const desk = mesh.desk(node)
  // Smaller blobs are verified on every read.
  const big = SOURCE.repeat(20_000)
  desk.write('big', big)
  const cid = (await desk.mesh('put', 'big')).stdout.trim()
  rotSource(node, big)
  const first = await desk.mesh('get', cid, '-o', 'first', '--json')
  assert.deepEqual([first.code, problem(first).code], [75, 'MESH0502'], first.stdout)
  // A client's report does not make the store rehash a recently verified blob.
  await until('the damaged blob to be dropped', async () => {
    const next = await desk.mesh('get', cid, '-o', 'next', '--json')
    return next.code !== 75 || undefined
  })
  assert.equal((await desk.mesh('put', 'big')).code, 0)
  assert.equal((await desk.mesh('get', cid, '-o', 'last')).code, 0)
  assert.equal(desk.read('last'), big)
})

for (const [supplier, fileBytes] of [
  ['the client', 1_000],
  ['the client', 2_000_000],
  ['another node', 1_000],
] as const)
  test(`bit rot: ten files of ${fileBytes} bytes that rot after their upload come from ${supplier}`, async (t) => {
    await using mesh = await openMesh(t)
    const root = await mesh.start({ name: 'root', role: 'root,store' })
    const desk = mesh.desk(root)
    const files = Array.from({ length: 30 }, () => randomBytes(fileBytes))
    for (const [at, bytes] of files.entries()) desk.write(`tree/${100 + at}`, bytes)
    desk.write(
      'graph.mesh.toml',
      `mesh = 1
[derivation.sum]
builder = "/bin/sh"
args = ["-c", "cat $tree/* | sha256sum | head -c 64 > $out"]
inputs.tree = { path = "tree" }
sealed = false
`,
    )
    const isDetached = supplier !== 'the client'
    if (isDetached) {
      const other = await mesh.start({ name: 'other', role: 'client', parents: [root] })
      assert.equal((await mesh.desk(other).mesh('put', join(desk.directory, 'tree'))).code, 0)
    }
    let { ended } = desk.start('submit', 'graph.mesh.toml', ...(isDetached ? ['--detach'] : []))
    await desk.untilRequest('accepted', () => true)
    if (isDetached) ended = desk.start('wait', (await ended).stdout.trim(), '-o', 'result').ended
    for (const bytes of files.slice(10, 20)) rotAt(root, bytes)
    await mesh.start({ name: 'w1', role: 'worker', parents: [root] })
    const { code, stderr } = await mesh.advanceUntil(ended)
    assert.equal(code, 0, stderr)
    assert.equal(desk.read('result/sum'), sha256(Buffer.concat(files)))
    const { attempts } = await desk.job('sum')
    assert(attempts.length <= 2, JSON.stringify(attempts))
    await desk.untilReady('w1')
  })
