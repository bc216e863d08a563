/** On real nodes with small stores, cached results give way to work, and what work needs stays. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { randomBytes, randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { existsSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { cleanEnv } from '../../scripts/cluster.ts'
import { diskBytesOf } from '../../src/base/blocks.ts'
import { CommandReader, encodeFields } from '../../src/gateway/nix/command-reader.ts'
import * as proto from '../../src/gateway/reapi/fields.ts'
import { Storage } from '../../src/wire/blobs/storage.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { invocationHeaders, RemoteClient } from '../gateway/reapi/remote-client.ts'
import { MESH_SERVE } from '../support/programs.ts'
import { blobPathAt, rotAt } from '../support/rot.ts'
import { CacheClient, order, untilReplicas } from './caches/cache-client.ts'
import { lacksRegistry, Shelf } from './docker-registry.ts'
import {
  freePort,
  tcp,
  mountTmpfs,
  openMesh,
  problem,
  submitted,
  until,
  type Daemon,
  type Mesh,
} from './meshes.ts'

const MB = 1_000_000
const QUOTA = ['--quota', String(10 * MB)]
const has = (node: Daemon, bytes: Uint8Array): boolean => existsSync(blobPathAt(node, bytes))
const storageOf = async (node: Daemon) => Storage.parse(await order(node, 'storage'))

/** Stores new blobs, one after the other. */
async function flood(mesh: Mesh, node: Daemon, count = 15, size = MB): Promise<Buffer[]> {
  const desk = mesh.desk(node)
  const blobs = Array.from({ length: count }, () => randomBytes(size))
  for (const bytes of blobs) {
    const { code, stderr } = await desk.mesh('put', desk.write('blob', bytes))
    assert.equal(code, 0, stderr)
  }
  return blobs
}

const job = (name: string, script: string, more = ''): string =>
  `[derivation.${name}]\nbuilder = "/bin/sh"\nargs = ["-c", "${script}"]\n${more}\n`

test('eviction: a chain of twice the quota ends without a rebuild, and its last step has its source', async (t) => {
  await using mesh = await openMesh(t)
  const desk = mesh.desk(await mesh.start({ name: 'root', role: 'root,store,worker', args: QUOTA }))
  const steps = Array.from({ length: 10 }, (_, at) =>
    job(
      `s${at}`,
      `head -c ${2 * MB} /dev/urandom > $out`,
      at === 0 ? '' : `inputs.in = { output = "s${at - 1}" }`,
    ),
  )
  const inputs =
    'inputs.a = { output = "s0" }\ninputs.b = { output = "s9" }\ninputs.c = { path = "source" }'
  desk.write('source', 'late')
  desk.write(
    'g.mesh.toml',
    `mesh = 1\n${steps.join('')}${job('last', 'cat $a $b $c | wc -c > $out', inputs)}`,
  )
  const ended = await desk.mesh('submit', 'g.mesh.toml', '-A', 'last', '--json')
  assert.deepEqual([submitted(ended).jobs.built, desk.read('result/last')], [11, `${4 * MB + 4}\n`])
  assert.deepEqual(
    (await desk.jobs()).filter(({ attempts }) => attempts.length !== 1),
    [],
  )

  for (let at = 0; at < 6; at++) desk.write(`large/${at}`, randomBytes(2 * MB))
  const { code, message } = problem(await desk.mesh('put', 'large', '--json'))
  assert.match(`${code} ${message}`, /^MESH0503 .* can hold 9.5 MiB, not the 11.5 MiB/)
})

test('eviction: a hit keeps outputs that nobody reads, and scratch files evict nothing', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store,worker', args: QUOTA })
  const desk = mesh.desk(root)
  const [older = assert.fail()] = await flood(mesh, root, 2)
  const first = job(
    'a',
    `head -c ${8 * MB} /dev/zero > scratch; mkdir $out; head -c ${MB} /dev/zero > $out/f`,
  )
  desk.write(
    'g.mesh.toml',
    `mesh = 1\n${first}${job('b', 'wc -c < $a/f > $out', 'inputs.a = { output = "a" }')}`,
  )
  const build = async () =>
    submitted(await desk.mesh('submit', 'g.mesh.toml', '-A', 'b', '--json')).jobs.built
  assert.deepEqual([await build(), has(root, older)], [2, true])
  for (let round = 0; round < 8; round++) {
    await flood(mesh, root, 2)
    assert.equal(await build(), 0)
  }
  assert(has(root, Buffer.alloc(MB)))
})

test('eviction: a build gets the disk space that cached blobs have taken', async (t) => {
  await using mesh = await openMesh(t)
  using disk = mountTmpfs(join(mesh.directory, 'root'), `size=${64 * MB}`)
  if (disk === undefined) return t.skip('no small file system can be mounted here')
  const root = await mesh.start({ name: 'root', role: 'root,store,worker' })
  const desk = mesh.desk(root)
  await flood(mesh, root, 40)
  desk.write(
    'g.mesh.toml',
    `mesh = 1\n${job('a', `head -c ${35 * MB} /dev/zero > $out`, 'needs.disk = "36 MiB"')}`,
  )
  const ended = await desk.mesh('submit', 'g.mesh.toml')
  assert.equal(ended.code, 0, ended.stderr)
  assert.equal((await desk.job('a')).attempts.length, 1)
})

test('eviction: the copies in an input tree get the disk space that cached blobs have taken', async (t) => {
  await using mesh = await openMesh(t)
  using disk = mountTmpfs(join(mesh.directory, 'w1'), `size=${128 * MB},mode=711`)
  if (disk === undefined) return t.skip('no small file system can be mounted here')
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const args = ['--keep-free', String(4 * MB)]
  const worker = await mesh.start({ name: 'w1', role: 'worker', parents: [root], args })
  const desk = mesh.desk(root)
  for (const name of 'abcd') desk.write(`layer/data/${name}`, randomBytes(8 * MB))
  for (const words of ['capture sh wc --name base', 'put data layer --system any']) {
    const { code, stderr } = await desk.mesh('image', ...words.split(' '))
    assert.equal(code, 0, stderr)
  }
  await flood(mesh, worker, 25, 4 * MB)
  const image = 'needs.image = ["data", "base"]'
  desk.write('g.mesh.toml', `mesh = 1\n${job('a', 'wc -c < /data/d > $out', image)}`)
  const ended = await desk.mesh('submit', 'g.mesh.toml')
  assert.equal(ended.code, 0, ended.stderr)
  assert.equal(readFileSync(join(desk.directory, 'result/a'), 'utf8'), `${8 * MB}\n`)
  assert.equal((await desk.job('a')).attempts.length, 1)
})

test('eviction: the uploads of a Bazel build, and its outputs on a worker, stay until it ends', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const start = (name: string, role: string) =>
    mesh.start({ name, role, parents: [root], args: QUOTA })
  const [dev, worker] = await Promise.all([start('dev', 'client'), start('w', 'worker')])
  await mesh.desk(dev).untilReady('w')
  const source = randomBytes(MB)
  let output: Buffer
  {
    await using client = new RemoteClient(dev.file.http ?? '', invocationHeaders(randomUUID()))
    client.readsOutputs = false
    await client.put(source)
    const { result } = await client.execute(
      await client.action(`head -c ${3 * MB} /dev/urandom > o`, { outputs: ['o'] }),
    )
    const digest = result.get(proto.ACTION_RESULT.outputFiles)[0]?.get(proto.OUTPUT_FILE.digest)
    await until('the lease', async () => {
      return (await storageOf(worker)).classes.leased.bytes >= 3 * MB || undefined
    })
    await Promise.all([flood(mesh, dev), flood(mesh, worker)])
    output = await client.read(digest ?? assert.fail())
    assert.deepEqual([has(dev, source), has(worker, output)], [true, true])
  }
  await until('their eviction', async () => {
    await Promise.all([flood(mesh, dev, 2), flood(mesh, worker, 2)])
    return has(dev, source) || has(worker, output) ? undefined : true
  })
})

test('eviction: the paths that a Nix client has uploaded or found valid stay until it disconnects', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store', args: QUOTA })
  const text = randomBytes(MB / 2).toString('hex')
  const nar = encodeFields(['nix-archive-1', '(', 'type', 'regular', 'contents', text, ')'])
  const path = `/nix/store/${'a'.repeat(32)}-source`
  const addToStore = Buffer.concat([
    encodeFields([9, path, '', sha256(nar), [], 0, nar.length, 0, [], '']),
    nar,
  ])
  const queryValidPaths = encodeFields([1, 1, 0, [path]])
  for (const command of [addToStore, queryValidPaths]) {
    const child = spawn(MESH_SERVE, ['--serve', '--write'], {
      env: cleanEnv({ MESH_SOCKET: root.file.socket }),
    })
    t.after(() => child.kill())
    child.stdin.write(Buffer.concat([encodeFields([0x390c9deb, 0x205]), command]))
    const reader = new CommandReader(child.stdout)
    assert.deepEqual(
      [await reader.number(), await reader.number(), await reader.number()],
      [0x5452eecb, 0x205, 1],
    )
    await flood(mesh, root)
    assert(has(root, Buffer.from(text)))
    child.stdin.end()
    await once(child, 'exit')
  }
  await flood(mesh, root)
  assert(!has(root, Buffer.from(text)))
})

test('eviction: a full keeper copies new values, and replaces a damaged one', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const startSmall = () =>
    mesh.start({ name: 'small', role: 'store', parents: [root], args: QUOTA })
  let small = await startSmall()
  await order(root, 'caches/main', {})
  await untilReplicas(root, 'root', 'small')
  const values = Array.from({ length: 30 }, () => randomBytes(MB / 2))
  for (const [at, value] of values.entries()) {
    assert.equal(await new CacheClient(root.file.http).put(`key${at}`, value), 200)
    await until('the copy', async () => has(small, value) || undefined)
  }
  const [evicted = assert.fail(), damaged = assert.fail()] = [values[0], values[25]]
  rotAt(small, damaged)
  // A new process hashes each blob before its first use. This question does not fetch the blob.
  await small.stop()
  small = await startSmall()
  await untilReplicas(root, 'root', 'small')
  const ref = { digest: sha256(damaged), size: damaged.length }
  await order(small, 'blobs/missing', [ref])
  await until(
    'the repair',
    async () =>
      (has(small, damaged) && readFileSync(blobPathAt(small, damaged)).equals(damaged)) ||
      undefined,
  )
  assert.deepEqual([has(small, evicted), (await storageOf(small)).space.state], [false, 'ok'])
})

test(
  'eviction: a pulled image gives way when the store has nothing else to evict',
  { skip: lacksRegistry },
  async (t) => {
    await using mesh = await openMesh(t)
    await using shelf = await Shelf.open(join(mesh.directory, 'shelf'))
    using front = await shelf.front()
    const config = join(mesh.directory, 'root.toml')
    writeFileSync(config, `[registries]\ninternal = ["http://${front.host}"]\n`)
    const root = await mesh.start({
      name: 'root',
      role: 'root,store',
      args: ['--quota', String(14 * MB), '--config', config],
    })
    const desk = mesh.desk(root)
    for (const tag of [1, 2, 3, 4, 5]) {
      await shelf.push(`public/tools:${tag}`, `$(head -c ${2 * MB} /dev/urandom | base64 -w0)`)
      const { code, stderr } = await desk.mesh('image', 'pull', `${front.host}/public/tools:${tag}`)
      assert.equal(code, 0, stderr)
    }
    const { stdout } = await desk.mesh('image', 'ls', '--json')
    assert.deepEqual(
      [1, 4, 5].map((tag) => stdout.includes(`tools:${tag}`)),
      [false, true, true],
    )
  },
)

test('eviction: what mesh put has accepted can be read and pinned, even if it nearly fills the quota', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store', args: QUOTA })
  const desk = mesh.desk(root)
  const put = async (path: string): Promise<string> => {
    const { code, stdout, stderr } = await desk.mesh('put', path)
    assert.equal(code, 0, stderr)
    return stdout.trim()
  }
  for (let at = 0; at < 5; at++) desk.write(`tree/${at}`, randomBytes(1.9 * MB))
  assert.equal((await desk.mesh('get', await put('tree'), '-o', 'copy')).code, 0)
  assert.equal(
    (await desk.mesh('pin', await put(desk.write('file', randomBytes(9.5 * MB))))).code,
    0,
  )
})

const manyOutputs = (count: number): string =>
  `mesh = 1\n${Array.from({ length: count }, (_, at) => job(`j${at}`, `head -c ${MB} /dev/urandom > $out # ${at}`)).join('')}`

test('eviction: outputs that fit only into two stores together are all delivered, and built once', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store', args: QUOTA })
  await mesh.start({ name: 'w1', role: 'worker', parents: [root], args: QUOTA })
  const desk = mesh.desk(root)
  const { code, stderr } = await desk.mesh('submit', desk.write('g.mesh.toml', manyOutputs(12)))
  assert.equal(code, 0, stderr)
  assert.doesNotMatch(stderr, /built again/)
  for (let at = 0; at < 12; at++)
    assert.equal(readFileSync(join(desk.directory, `result/j${at}`)).length, MB)
})

test('eviction: a slow client holds its outputs until it has them', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const desk = mesh.desk(root)
  const graph = desk.write('g.mesh.toml', manyOutputs(4))
  const { child, ended, output } = desk.follow('submit', graph, '--progress', 'plain')
  await until('the client to follow its request', async () => /j0/.test(output.stderr) || undefined)
  child.kill('SIGSTOP')
  const worker = await mesh.start({ name: 'w1', role: 'worker', parents: [root], args: QUOTA })
  await desk.untilRequest('done', ({ state }) => state === 'done')
  await flood(mesh, worker)
  assert.deepEqual((await storageOf(worker)).holders?.clients, {
    count: 4,
    bytes: 4 * diskBytesOf(MB),
  })
  assert.match(
    (await mesh.desk(worker).mesh('du')).stdout,
    /^ {4}clients .* 3.8 MiB +4 blobs +what clients/m,
  )
  child.kill('SIGCONT')
  const { code, stderr } = await ended
  assert.equal(code, 0, stderr)
  assert.doesNotMatch(stderr, /built again/)
  const outputs = [0, 1, 2, 3].map((at) => readFileSync(join(desk.directory, `result/j${at}`)))
  await until('their eviction', async () => {
    await flood(mesh, worker)
    return !outputs.some((bytes) => has(worker, bytes))
  })
})

test('eviction: a client waits for the space that another holds at their node', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store', args: QUOTA })
  const [ann, bob] = [mesh.desk(root), mesh.desk(root)]
  const graphOf = (name: string) =>
    `mesh = 1\n${job(name, `head -c ${6 * MB} /dev/urandom > $out # ${name}`)}`
  const slow = ann.follow(
    'submit',
    ann.write('a.mesh.toml', graphOf('first')),
    '-o',
    'a',
    '--progress',
    'plain',
  )
  await until(
    'the client to follow its request',
    async () => /first/.test(slow.output.stderr) || undefined,
  )
  slow.child.kill('SIGSTOP')
  await mesh.start({ name: 'w1', role: 'worker', parents: [root] })
  await ann.untilRequest('done', ({ state }) => state === 'done')
  const second = bob.follow('submit', bob.write('b.mesh.toml', graphOf('second')), '-o', 'b')
  await until(
    'the second client to find no room',
    async () => existsSync(join(bob.directory, 'b')) || undefined,
  )
  slow.child.kill('SIGCONT')
  for (const { code, stderr } of [await slow.ended, await second.ended])
    assert.equal(code, 0, stderr)
  assert.equal(readFileSync(join(bob.directory, 'b/second')).length, 6 * MB)
})

test('eviction: a graph whose own outputs fill the only online worker fails, also below a relay, and delivers them', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root', listen: tcp(await freePort()) })
  const listen = tcp(await freePort())
  const relay = await mesh.start({ name: 'site', role: 'relay', parents: [root], listen })
  const worker = { role: 'worker,store', parents: [relay], cpus: 1, args: QUOTA }
  await mesh.start({ ...worker, name: 'w1' })
  const closed = await mesh.start({ ...worker, name: 'closed', role: 'worker', parents: [root] })
  const desk = mesh.desk(root)
  await desk.untilReady('w1', 'closed')
  await closed.stop()
  const graph = manyOutputs(12).replaceAll(`-c ${MB} `, `-c ${0.91 * MB} `)
  const file = desk.write('g.mesh.toml', graph)
  const { code, stdout, stderr } = await mesh.advanceUntil(desk.mesh('submit', '--no-wait', file))
  assert.equal(code, 73, stderr)
  // The root may not have claimed the newest outputs yet.
  assert.match(
    stderr,
    /MESH0503.* on w1, .* quota of 9.5 MiB.* are missing.*; r-\w+ holds [\d.]+ MiB/,
  )
  assert.match(stderr, /no matching node takes jobs: .*w1 \(full: /)
  assert.equal(stdout.match(/^result\//gm)?.length, 10)
})

test('eviction: a worker repairs all lost inputs of a job in one attempt', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const worker = await mesh.start({ name: 'w1', role: 'worker', parents: [root] })
  const desk = mesh.desk(root)
  const files = Array.from({ length: 200 }, () => randomBytes(100))
  for (const [at, bytes] of files.entries()) desk.write(`tree/${1000 + at}`, bytes)
  const script = 'cat $tree/* > $out'
  desk.write('g.mesh.toml', `mesh = 1\n${job('all', script, 'inputs.tree = { path = "tree" }')}`)
  assert.equal((await desk.mesh('submit', 'g.mesh.toml')).code, 0)
  for (const bytes of files.slice(50, 60)) rmSync(blobPathAt(worker, bytes))
  // With other names, the worker cannot reuse the tree of the first job.
  rmSync(join(desk.directory, 'tree'), { recursive: true })
  for (const [at, bytes] of files.entries()) desk.write(`tree/${2000 + at}`, bytes)
  const { code, stderr } = await desk.mesh('submit', 'g.mesh.toml')
  assert.equal(code, 0, stderr)
  assert.deepEqual(readFileSync(join(desk.directory, 'result/all')), Buffer.concat(files))
  assert.deepEqual(
    (await desk.jobs()).map(({ attempts }) => attempts.length),
    [1, 1],
  )
})

test('eviction: sources that cannot fit leave the cache as it is', async (t) => {
  await using mesh = await openMesh(t)
  const args = ['--quota', String(20 * MB)]
  const root = await mesh.start({ name: 'root', role: 'root,store,worker', args })
  const desk = mesh.desk(root)
  const cached = await flood(mesh, root, 3, 3 * MB)
  for (let at = 0; at < 43; at++) desk.write(`large/${at}`, randomBytes(MB))
  for (let at = 0; at < 5_000; at++) desk.write(`tiny/${at}`, `${at}`)
  for (const path of ['large', 'tiny']) {
    desk.write(
      'g.mesh.toml',
      `mesh = 1\n${job('a', 'ls $s > $out', `inputs.s = { path = "${path}" }`)}`,
    )
    const { code, stderr } = await desk.mesh('submit', 'g.mesh.toml')
    assert.equal(code, 73, stderr)
    assert.deepEqual(
      cached.map((bytes) => has(root, bytes)),
      [true, true, true],
    )
  }
})
