/** A file that a graph names by its CID goes from a mirror to the worker, and the root carries it only if it must. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { test, type TestContext } from 'node:test'
import { sha256 } from '../../src/wire/core/digest.ts'
import { openMesh, problem, submitted, type Daemon, type Desk, type Mesh } from './meshes.ts'
import { buildsSum, cidInput, movedBytes, startMirror, writeSumGraph } from './mirrored-inputs.ts'

const MIB = 2 ** 20
const FILE = randomBytes(30 * MIB)
const SMALL_QUOTA = ['--quota', String(20 * MIB)]
/** Far more than the output and the log of a job. */
const LITTLE_BYTES = 10_000

type Args = readonly string[]

interface Scene {
  readonly root: Daemon
  readonly entry: Daemon
  readonly desk: Desk
}

const startWorker = (mesh: Mesh, root: Daemon, name: string, args: Args): Promise<Daemon> =>
  mesh.start({ name, role: 'worker', parents: [root], args })

/** Starts a root and the workers w1, w2…. The user sits at the root, unless there is a laptop. */
async function start(
  mesh: Mesh,
  args: { readonly root?: Args; readonly laptop?: Args; readonly workers: readonly Args[] },
): Promise<Scene> {
  const root = await mesh.start({ name: 'root', role: 'root,store', args: args.root ?? [] })
  const names = args.workers.map((_, at) => `w${at + 1}`)
  await Promise.all(args.workers.map((own, at) => startWorker(mesh, root, `w${at + 1}`, own)))
  const entry = args.laptop
    ? await mesh.start({ name: 'laptop', role: 'client', parents: [root], args: args.laptop })
    : root
  const desk = mesh.desk(entry)
  await desk.untilReady(...names)
  writeSumGraph(desk, cidInput(FILE))
  return { root, entry, desk }
}

async function carriedNothing(t: TestContext, node: Daemon): Promise<void> {
  const bytes = await movedBytes(node)
  t.diagnostic(`${node.name} moved ${bytes} bytes`)
  assert(bytes < LITTLE_BYTES, `${node.name} moved ${bytes} bytes`)
}

const attemptCountOf = async (desk: Desk): Promise<number> =>
  (await desk.job('sum')).attempts.length

/** Submits while the worker is drained, stops the entry node, and only then lets the job run. */
async function buildsDetached(mesh: Mesh, { root, entry, desk }: Scene): Promise<void> {
  const atRoot = mesh.desk(root)
  assert.equal((await atRoot.mesh('drain', 'w1')).code, 0)
  const detached = await desk.mesh('submit', 'g.mesh.toml', '--detach')
  assert.equal(detached.code, 0, detached.stderr)
  await entry.stop()
  assert.equal((await atRoot.mesh('undrain', 'w1')).code, 0)
  const ended = await atRoot.mesh('wait', detached.stdout.trim(), '-o', 'result')
  assert.equal(ended.code, 0, ended.stderr)
  assert.equal(atRoot.read('result/sum'), sha256(FILE))
}

for (const [what, hasMirror, quota] of [
  ['only the worker has the mirror', false, []],
  ['root and worker have the mirror', true, []],
  ["the file exceeds the root's quota", true, SMALL_QUOTA],
] as const)
  test(`mirrored-inputs: the root carries nothing if ${what}`, async (t) => {
    await using mesh = await openMesh(t)
    const mirror = await startMirror(t, FILE)
    const { root, desk } = await start(mesh, {
      root: [...(hasMirror ? mirror.args : []), ...quota],
      workers: [mirror.args],
    })
    await buildsSum(desk, FILE)
    assert.deepEqual(mirror.asked, { HEAD: hasMirror ? 2 : 1, GET: 1 })
    assert.equal(await attemptCountOf(desk), 1)
    await buildsSum(desk, FILE)
    assert.equal(mirror.asked.GET, 1)
    await carriedNothing(t, root)
  })

test('mirrored-inputs: the root sends only the listing of a composed tree', async (t) => {
  await using mesh = await openMesh(t)
  const mirror = await startMirror(t, FILE)
  const { root, desk } = await start(mesh, { root: mirror.args, workers: [mirror.args] })
  writeSumGraph(desk, `{ files = { big = ${cidInput(FILE)} } }`, '/big')
  await buildsSum(desk, FILE)
  await carriedNothing(t, root)
  assert.equal((await desk.mesh('get', cidInput(FILE).split('"')[1] ?? '', '-o', 'got')).code, 0)
  assert((await movedBytes(root)) >= FILE.byteLength)
})

test('mirrored-inputs: a detached submission needs no copy of the file', async (t) => {
  await using mesh = await openMesh(t)
  const { args, asked } = await startMirror(t, FILE)
  const scene = await start(mesh, { root: args, laptop: args, workers: [args] })
  await buildsDetached(mesh, scene)
  assert.equal(asked.GET, 1)
  await carriedNothing(t, scene.root)
})

test('mirrored-inputs: a file that only the mirror of a laptop has outlasts it', async (t) => {
  await using mesh = await openMesh(t)
  const { args } = await startMirror(t, FILE)
  await buildsDetached(mesh, await start(mesh, { laptop: args, workers: [[]] }))
})

test('mirrored-inputs: a composed tree is copied with the files of its mirror', async (t) => {
  await using mesh = await openMesh(t)
  const { args } = await startMirror(t, FILE)
  const scene = await start(mesh, { laptop: args, workers: [args] })
  writeSumGraph(scene.desk, `{ files = { big = ${cidInput(FILE)} } }`, '/big')
  await buildsDetached(mesh, scene)
})

test('mirrored-inputs: the root carries a file that only its own mirror has', async (t) => {
  await using mesh = await openMesh(t)
  const { args, asked } = await startMirror(t, FILE)
  const { desk } = await start(mesh, { root: args, workers: [[]] })
  await buildsSum(desk, FILE)
  assert.deepEqual([asked.GET, await attemptCountOf(desk)], [1, 1])
})

for (const isComposed of [false, true])
  test(`mirrored-inputs: a worker without the mirror gets a ${isComposed ? 'tree' : 'file'} from one with it`, async (t) => {
    await using mesh = await openMesh(t)
    const { args, asked } = await startMirror(t, FILE)
    const { root, desk } = await start(mesh, { root: SMALL_QUOTA, workers: [args, []] })
    if (isComposed) writeSumGraph(desk, `{ files = { big = ${cidInput(FILE)} } }`, '/big')
    assert.equal((await desk.mesh('drain', 'w1')).code, 0)
    await mesh.advanceUntil(buildsSum(desk, FILE))
    assert.deepEqual([asked.GET, await attemptCountOf(desk)], [1, isComposed ? 2 : 1])
    await carriedNothing(t, root)
  })

for (const [what, served] of [
  ['a smaller size', FILE.subarray(1)],
  ['a larger size', Buffer.concat([FILE, Buffer.of(1)])],
  ['other bytes', Buffer.alloc(FILE.byteLength)],
] as const)
  test(`mirrored-inputs: a mirror with ${what} costs no attempt if another is right`, async (t) => {
    await using mesh = await openMesh(t)
    const [wrong, right] = [await startMirror(t, FILE, served), await startMirror(t, FILE)]
    const { desk } = await start(mesh, { root: right.args, workers: [wrong.args] })
    await buildsSum(desk, FILE)
    assert.equal(await attemptCountOf(desk), 1)
  })

test('mirrored-inputs: a worker decides between the sizes of its mirrors', async (t) => {
  await using mesh = await openMesh(t)
  const [wrong, right] = [await startMirror(t, FILE, FILE.subarray(1)), await startMirror(t, FILE)]
  const { root, desk } = await start(mesh, { workers: [[...wrong.args, ...right.args]] })
  await buildsSum(desk, FILE)
  await carriedNothing(t, root)
})

test('mirrored-inputs: a given size serves a worker that connects later', async (t) => {
  await using mesh = await openMesh(t)
  const { args } = await startMirror(t, FILE)
  const { root, desk } = await start(mesh, { workers: [] })
  const unknown = problem(await desk.mesh('submit', 'g.mesh.toml', '--json'))
  assert.equal(unknown.code, 'MESH0601')
  assert.match(unknown.hints.join('\n'), /size = /)
  writeSumGraph(desk, cidInput(FILE, `, size = ${FILE.byteLength}`))
  const building = buildsSum(desk, FILE)
  await desk.untilRequest('accepted', () => true)
  await startWorker(mesh, root, 'w1', args)
  await building
  await carriedNothing(t, root)

  const cid = (await desk.mesh('put', desk.write('small', 'small'))).stdout.trim()
  for (const [input, message] of [
    [`{ cid = "${cid}", size = 6 }`, /input "data": \S+ has 5 bytes, but its size says 6/],
    [`{ cid = "${cid}", size = "5 B" }`, /expected a number/],
    ['{ path = "small", size = 5 }', /size belongs to cid/],
  ] as const) {
    writeSumGraph(desk, input)
    assert.match(problem(await desk.mesh('submit', 'g.mesh.toml', '--json')).message, message)
  }
})

test('mirrored-inputs: an error about space names the input', async (t) => {
  await using mesh = await openMesh(t)
  const { args } = await startMirror(t, FILE)
  const { root, desk } = await start(mesh, { root: [...args, ...SMALL_QUOTA], workers: [] })
  const { code, message } = problem(await desk.mesh('submit', 'g.mesh.toml', '--json'))
  assert.equal(code, 'MESH0503')
  assert.match(message, /input "data"/)
  await startWorker(mesh, root, 'w1', [...args, ...SMALL_QUOTA])
  await desk.untilReady('w1')
  const { failures } = submitted(
    await mesh.advanceUntil(desk.mesh('submit', 'g.mesh.toml', '--json')),
  )
  assert.equal(failures[0]?.code, 'MESH0503')
  assert.match(failures[0].message, /input data of sum/)
})

test("mirrored-inputs: a mirror that only the entry node's worker has serves other workers", async (t) => {
  await using mesh = await openMesh(t)
  const { args } = await startMirror(t, FILE)
  const { root } = await start(mesh, { workers: [[]] })
  const entry = await startWorker(mesh, root, 'desktop', args)
  const [desk, atRoot] = [mesh.desk(entry), mesh.desk(root)]
  await desk.untilReady('desktop')
  assert.equal((await atRoot.mesh('drain', 'desktop')).code, 0)
  writeSumGraph(desk, cidInput(FILE))
  await buildsDetached(mesh, { root, entry, desk })
})
