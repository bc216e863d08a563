/** The three kinds of mirror, with real processes: a static directory, nginx in front of a node, a mirror node. */
import assert from 'node:assert/strict'
import {
  chmodSync,
  copyFileSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  statSync,
  symlinkSync,
  truncateSync,
  writeFileSync,
} from 'node:fs'
import { once } from 'node:events'
import { createServer, type RequestListener } from 'node:http'
import { dirname, join } from 'node:path'
import { test } from 'node:test'
import { request } from 'undici'
import { z } from 'zod'
import { lastJson } from '../../scripts/cluster.ts'
import { cidOf, parseCid, sha256, type Digest } from '../../src/wire/core/digest.ts'
import { MirrorTest, MirrorView } from '../../src/wire/blobs/mirrors.ts'
import { decodeSignedResult, verifySignedResult } from '../../src/wire/jobs/result.ts'
import { bytesOf } from '../contract/blob-store.ts'
import { lacks } from '../support/needs.ts'
import { openMesh, problem, until, type Daemon, type Desk, type Mesh } from './meshes.ts'
import { startNginx } from './nginx.ts'

const Exported = z.strictObject({
  directory: z.string(),
  blobs: z.strictObject({ written: z.number(), present: z.number(), bytes: z.number() }),
  chunkLists: z.number(),
  results: z.strictObject({ written: z.number(), absent: z.number() }),
})

const Submitted = z.object({ request: z.string() })

const BIG = bytesOf(9_000_000)
const BIG_DIGEST = sha256(BIG)

/** Writes a fixed tree with every kind of entry. */
function writeTree(desk: Desk): void {
  const at = (path: string): string => join(desk.directory, path)
  mkdirSync(at('tree/sub/empty'), { recursive: true })
  writeFileSync(at('tree/big'), BIG)
  writeFileSync(at('tree/none'), '')
  writeFileSync(at('tree/sub/tool'), '#!/bin/sh\n')
  chmodSync(at('tree/sub/tool'), 0o755)
  writeFileSync(at('tree/sub/again'), '#!/bin/sh\n')
  symlinkSync('big', at('tree/link'))
}

async function put(desk: Desk, path: string): Promise<string> {
  const ended = await desk.mesh('put', path)
  assert.equal(ended.code, 0, ended.stderr)
  return ended.stdout.trim()
}

/** Paths of the blobs of a mirror, below its directory. */
function blobsIn(directory: string): string[] {
  return readdirSync(join(directory, 'cas'), { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile() && !entry.name.endsWith('.chunks'))
    .map((entry) => join(entry.parentPath, entry.name))
}

/** Reads a metric of a daemon. */
async function metric(daemon: Daemon, line: string): Promise<number> {
  const { body } = await request(`${daemon.file.http}/metrics`)
  const found = (await body.text()).split('\n').find((text) => text.startsWith(`${line} `))
  return Number(found?.split(' ').at(-1) ?? assert.fail(`no ${line}`))
}
const sentBytes = (daemon: Daemon): Promise<number> =>
  metric(daemon, 'mesh_transfer_bytes_total{direction="sent",via="peer"}')

interface Got {
  readonly status: number
  readonly headers: Readonly<Record<string, string | string[] | undefined>>
  readonly bytes: Buffer
}

async function get(
  url: string,
  headers: Record<string, string> = {},
  method: 'GET' | 'HEAD' | 'PUT' | 'POST' | 'DELETE' = 'GET',
): Promise<Got> {
  const response = await request(url, { method, headers })
  return {
    status: response.statusCode,
    headers: response.headers,
    bytes: Buffer.from(await response.body.arrayBuffer()),
  }
}

const sharded = (digest: Digest): string => `/cas/sha256/${digest.slice(0, 2)}/${digest}`

/** Checks the responses that every nginx mirror must give, whatever its backend. */
async function answersLikeAMirror(url: string): Promise<void> {
  for (const path of [`/cas/${BIG_DIGEST}`, sharded(BIG_DIGEST)]) {
    const whole = await get(`${url}${path}`, { 'accept-encoding': 'gzip, br' })
    assert.equal(whole.status, 200, path)
    assert(whole.bytes.equals(BIG), path)
    assert.equal(whole.headers['content-encoding'], undefined)
    assert.match(String(whole.headers['cache-control']), /immutable/)
    // This range spans two cache slices.
    const part = await get(`${url}${path}`, { range: 'bytes=4194300-4194309' })
    assert.deepEqual(
      [part.status, part.headers['content-range'], part.bytes],
      [206, 'bytes 4194300-4194309/9000000', BIG.subarray(4_194_300, 4_194_310)],
    )
    const rest = await get(`${url}${path}`, { range: 'bytes=8999999-' })
    assert.deepEqual([rest.status, rest.bytes], [206, BIG.subarray(8_999_999)])
    const head = await get(`${url}${path}`, {}, 'HEAD')
    assert.deepEqual(
      [head.status, head.headers['content-length'], head.bytes.byteLength],
      [200, '9000000', 0],
    )
  }
  assert.deepEqual((await get(`${url}/cas/${sha256('')}`)).status, 200)
  for (const method of ['PUT', 'POST', 'DELETE'] as const)
    assert.equal((await get(`${url}/cas/${BIG_DIGEST}`, {}, method)).status, 405, method)
  for (const path of [
    `/cas/${sha256('absent')}`,
    sharded(sha256('absent')),
    `/cas/sha256/00/${BIG_DIGEST}`,
    `/cas/${BIG_DIGEST.toUpperCase()}`,
    '/cas/',
    '/cas/sha256/',
    '/',
    '/cas/../../etc/passwd',
  ]) {
    const absent = await get(`${url}${path}`)
    if (path === `/cas/sha256/00/${BIG_DIGEST}` && absent.status === 200) continue // a cache checks only the file name
    assert([400, 404].includes(absent.status), `${absent.status} for ${path}`)
    assert.doesNotMatch(String(absent.headers['cache-control']), /immutable/)
  }
}

test('mirror: an exported directory works as a mirror behind stock nginx', async (t) => {
  await using mesh = await openMesh(t)
  const origin = await mesh.start({ name: 'origin', role: 'root,worker,store' })
  const desk = mesh.desk(origin)
  writeTree(desk)
  const cid = await put(desk, 'tree')
  const place = join(mesh.directory, 'mirror')
  const exported = async (...args: readonly string[]) => {
    const ended = await desk.mesh('mirror', 'export', place, ...args, '--json')
    assert.equal(ended.code, 0, ended.stdout)
    return Exported.parse(lastJson(ended))
  }

  await t.test(
    'mirror: export writes each blob of a tree once, whole and readable under any umask',
    async () => {
      const umask = process.umask(0o077)
      const { ended } = desk.start('mirror', 'export', place, cid, '--json')
      process.umask(umask)
      const first = Exported.parse(lastJson(await ended))
      // Three directories, `big`, `none`, and one file with two names.
      assert.deepEqual([first.blobs.written, first.blobs.present], [6, 0])
      const files = blobsIn(place)
      assert.equal(files.length, 6)
      for (const path of files) {
        assert.equal(sha256(readFileSync(path)), path.split('/').at(-1))
        assert.equal(statSync(path).mode & 0o777, 0o644)
        for (let above = dirname(path); above.startsWith(place); above = dirname(above))
          assert.equal(statSync(above).mode & 0o777, 0o755, above)
      }
      assert.deepEqual(
        readdirSync(place).filter((name) => name.startsWith('.')),
        [],
      )
    },
  )

  await t.test(
    'mirror: a repeated export skips intact blobs and repairs damaged ones',
    async () => {
      const again = await exported(cid)
      assert.deepEqual([again.blobs.written, again.blobs.present], [0, 6])
      truncateSync(join(place, sharded(BIG_DIGEST)), 1000)
      const tree = join(place, sharded((parseCid(cid) ?? assert.fail()).digest))
      const damaged = readFileSync(tree)
      damaged[damaged.byteLength - 1] = (damaged.at(-1) ?? 0) ^ 1
      writeFileSync(tree, damaged)
      const mended = await exported(cid)
      assert.deepEqual([mended.blobs.written, mended.blobs.present], [2, 4])
      for (const path of blobsIn(place))
        assert.equal(sha256(readFileSync(path)), path.split('/').at(-1))
    },
  )

  await t.test('mirror: a killed export leaves no partial blobs and can be resumed', async () => {
    const many = join(desk.directory, 'many')
    mkdirSync(many)
    for (let at = 0; at < 300; at++)
      writeFileSync(join(many, `f${at}`), Buffer.alloc(200_000, `${at} `))
    const manyCid = await put(desk, 'many')
    const { child, ended } = desk.start('mirror', 'export', place, manyCid)
    while (blobsIn(place).length < 10) await new Promise(setImmediate)
    child.kill('SIGKILL')
    await ended
    const before = blobsIn(place).length
    for (const path of blobsIn(place))
      assert.equal(sha256(readFileSync(path)), path.split('/').at(-1))
    const { blobs } = await exported(manyCid)
    assert.equal(blobs.written + blobs.present, 301)
    assert.equal(blobsIn(place).length, 307)
    assert(before < 307, 'it was killed too late to show anything')
  })

  await t.test('mirror: a request is exported with its signed results', async () => {
    desk.write(
      'graph.mesh.toml',
      `mesh = 1\n[derivation.a]\nbuilder = "/bin/sh"\nargs = ["-c", 'echo made > $out']\n`,
    )
    const ended = await desk.mesh('submit', 'graph.mesh.toml', '--json')
    assert.equal(ended.code, 0, ended.stderr)
    const { results } = await exported(Submitted.parse(lastJson(ended)).request)
    assert.deepEqual(results, { written: 1, absent: 0 })
    const cached = Submitted.parse(lastJson(await desk.mesh('submit', 'graph.mesh.toml', '--json')))
    assert.deepEqual((await exported(cached.request)).results, results)
    const [name = ''] = readdirSync(join(place, 'ac'))
    const signed = decodeSignedResult(readFileSync(join(place, 'ac', name)))
    const { action, outputs } = verifySignedResult(signed, { countersigned: true })
    assert.equal(action, name)
    const out = outputs['out']
    assert(out?.kind === 'file' && existsSync(join(place, sharded(out.digest))))
  })

  await t.test(
    'mirror: a directory is exported even if a file has the same digest as its listing',
    async () => {
      mkdirSync(join(desk.directory, 'twins/inner'), { recursive: true })
      desk.write('twins/inner/file', 'inside')
      const listing = await desk.mesh('mirror', 'export', 'first', await put(desk, 'twins/inner'))
      assert.equal(listing.code, 0, listing.stderr)
      const inside = sharded(sha256(Buffer.from('inside')))
      const [bytes = ''] = blobsIn(join(desk.directory, 'first')).filter(
        (path) => !path.endsWith(inside),
      )
      copyFileSync(bytes, join(desk.directory, 'twins/a-file'))
      await exported(await put(desk, 'twins'))
      assert.equal(readFileSync(join(place, inside), 'utf8'), 'inside')
    },
  )

  await t.test('mirror: invalid exports fail with the right error codes', async () => {
    for (const [args, exit, code] of [
      [['mirror', 'export', place, cidOf(sha256('nowhere'))], 5, 'MESH0601'],
      [['mirror', 'export', place, 'r-nowhere'], 5, 'MESH0601'],
      [['mirror', 'export', place], 2, 'MESH0002'],
      [['mirror', 'export', join(desk.directory, 'tree/big/below'), cid], 2, 'MESH0209'],
      [['mirror', 'exprot', place, cid], 2, 'MESH0002'],
    ] as const) {
      const ended = await desk.mesh(...args, '--json')
      assert.deepEqual([ended.code, problem(ended).code], [exit, code], args.join(' '))
    }
  })

  await t.test(
    'mirror: stock nginx serves the exported directory',
    { skip: lacks('nginx') },
    async (served) => {
      await using nginx = await startNginx(mesh.directory, 'static-mirror.conf', {
        'root /srv/mesh;': `root ${place};`,
      })
      await answersLikeAMirror(nginx.url)
      const absent = await get(`${nginx.url}/cas/${sha256('absent')}`)
      assert.equal(absent.headers['cache-control'], 'no-store')
      const [name = ''] = readdirSync(join(place, 'ac'))
      const result = await get(`${nginx.url}/ac/${name}`)
      assert.deepEqual([result.status, result.headers['content-type']], [200, 'application/cbor'])
      await origin.stop()
      await served.test(
        'mirror: a node fetches the tree from the mirror and reports statistics',
        () => getsFrom(mesh, nginx.url, cid),
      )
    },
  )
})

test(
  'mirror: a damaged large file on the only mirror is an error, and an export repairs it',
  { skip: lacks('nginx') },
  async (t) => {
    await using mesh = await openMesh(t)
    const origin = mesh.desk(await mesh.start({ name: 'origin', role: 'root,store' }))
    const cid = await put(origin, origin.write('big', BIG))
    const place = join(mesh.directory, 'mirror')
    const exported = async (): Promise<number[]> => {
      const ended = await origin.mesh('mirror', 'export', place, cid, '--json')
      const { blobs, chunkLists } = Exported.parse(lastJson(ended))
      return [blobs.written, chunkLists]
    }
    const damage = (path: string): void => writeFileSync(path, readFileSync(path).fill(7, 500, 504))
    await exported()
    const file = join(place, sharded(BIG_DIGEST))
    damage(file)
    await using nginx = await startNginx(mesh.directory, 'static-mirror.conf', {
      'root /srv/mesh;': `root ${place};`,
    })
    const args = ['--mirror', `${nginx.url}/`]
    const desk = mesh.desk(await mesh.start({ name: 'away', role: 'root,store', args }))

    const { code, message } = problem(await desk.mesh('get', cid, '-o', 'x', '--json'))
    assert.equal(code, 'MESH0501')
    assert(message.includes(`${nginx.url}/: sent wrong bytes`), message)
    const [view] = MirrorView.array().parse(lastJson(await desk.mesh('mirror', 'ls', '--json')))
    assert.deepEqual([view?.state, view?.wrong, view?.hits], ['suspended', 1, 0])
    assert(view !== undefined && view.bytes <= 2 * BIG.byteLength, `${view?.bytes} bytes came`)

    damage(`${file}.chunks`)
    assert.deepEqual(await exported(), [1, 1])
    assert.deepEqual(await exported(), [0, 0])
    assert.equal((await desk.mesh('get', cid, '-o', 'x')).code, 0)
    assert(readFileSync(join(desk.directory, 'x')).equals(BIG))
  },
)

async function getsFrom(mesh: Mesh, url: string, cid: string): Promise<void> {
  const away = await mesh.start({ name: 'away', role: 'root,store', args: ['--mirror', `${url}/`] })
  const desk = mesh.desk(away)
  const list = async () =>
    MirrorView.array().parse(lastJson(await desk.mesh('mirror', 'ls', '--json')))
  assert.deepEqual(
    (await list()).map(({ url: listed, state, asks }) => [listed, state, asks]),
    [[`${url}/`, 'untried', 0]],
  )
  const ended = await desk.mesh('get', cid, '-o', 'tree')
  assert.equal(ended.code, 0, ended.stderr)
  assert(readFileSync(join(desk.directory, 'tree/big')).equals(BIG))
  assert.equal(statSync(join(desk.directory, 'tree/sub/tool')).mode & 0o111, 0o111)
  const [view] = await list()
  assert.equal(view?.state, 'ok')
  assert(view.bytes >= BIG.byteLength && view.hits > 0 && view.hits <= view.asks)
  assert.match((await desk.mesh('mirror', 'ls')).stdout, /MIRROR +STATE +LATENCY/)
  const tried = await desk.mesh('mirror', 'test', '--json')
  assert.equal(tried.code, 0, tried.stdout)
  const [outcome] = MirrorTest.array().parse(lastJson(tried))
  assert.deepEqual(
    [outcome?.ok, outcome?.layout, outcome?.range, outcome?.wrongBytes],
    [true, 'sharded', true, false],
  )
  const absent = await desk.mesh('mirror', 'test', url, '--cid', cidOf(sha256('x')))
  assert.equal(absent.code, 75)
  assert.match(absent.stdout, /does not have the blob/)
}

test(
  'mirror: stock nginx works as a cache in front of a node',
  { skip: lacks('nginx') },
  async (t) => {
    await using mesh = await openMesh(t)
    const origin = await mesh.start({ name: 'origin', role: 'root,store', args: ['--http-open'] })
    const desk = mesh.desk(origin)
    const big = desk.write('big', BIG)
    await put(desk, big)
    await put(desk, desk.write('none', ''))
    await using nginx = await startNginx(mesh.directory, 'caching-mirror.conf', {
      'server 127.0.0.1:7420;': `server ${new URL(origin.file.http).host};`,
      '/var/cache/nginx/mesh': join(mesh.directory, 'cache'),
    })

    await t.test('mirror: eight clients at once cost the node one transfer', async () => {
      const before = await sentBytes(origin)
      const all = await Promise.all(
        Array.from({ length: 8 }, (_, at) =>
          get(`${nginx.url}${at % 2 === 0 ? `/cas/${BIG_DIGEST}` : sharded(BIG_DIGEST)}`),
        ),
      )
      for (const { status, bytes } of all) {
        assert.equal(status, 200)
        assert(bytes.equals(BIG))
      }
      assert.equal((await sentBytes(origin)) - before, BIG.byteLength)
    })

    await t.test('mirror: nginx serves all mirror requests from its cache', async () => {
      const before = await sentBytes(origin)
      await answersLikeAMirror(nginx.url)
      assert.equal(await sentBytes(origin), before)
    })

    await t.test('mirror: a missing blob is served soon after it is added', async () => {
      const digest = sha256('late\n')
      assert.equal((await get(`${nginx.url}/cas/${digest}`)).status, 404)
      await put(desk, desk.write('late', 'late\n'))
      await until('the blob', async () => {
        const { status, bytes } = await get(`${nginx.url}/cas/${digest}`)
        return status === 200 ? assert.equal(bytes.toString(), 'late\n') === undefined : undefined
      })
    })
  },
)

test('mirror: outcomes are counted per mirror, and an unresponsive mirror does not block a fetch', async (t) => {
  await using mesh = await openMesh(t)
  const bytes = bytesOf(100_000)
  let isSilentAsked = false
  const listeners: Record<string, RequestListener> = {
    silent: ({ socket }) => {
      isSilentAsked = true
      socket.once('close', () => (isSilentAsked = false))
    },
    lying: (_, response) => void response.end(Buffer.alloc(bytes.byteLength)),
    dying: ({ method }, response) => {
      response.writeHead(200, { 'content-length': bytes.byteLength })
      if (method === 'HEAD') response.end()
      else response.write(bytes.subarray(0, 50_000), () => response.destroy())
    },
    good: (_, response) => void response.end(bytes),
  }
  /** Whether the request to the unresponsive mirror was still open when the next mirror was tried. */
  let wasBeside: boolean | undefined
  const urls: string[] = []
  for (const [name, listener] of Object.entries(listeners)) {
    const server = createServer((incoming, response) => {
      if (name !== 'silent') wasBeside ??= isSilentAsked
      listener(incoming, response)
    }).listen(0, '127.0.0.1')
    await once(server, 'listening')
    t.after(() => server.close().closeAllConnections())
    const address = server.address()
    assert(typeof address === 'object' && address !== null)
    urls.push(`http://127.0.0.1:${address.port}/`)
  }
  const node = await mesh.start({
    name: 'node',
    role: 'root,store',
    args: urls.flatMap((url) => ['--mirror', url]),
  })
  const desk = mesh.desk(node)
  const got = await desk.mesh('get', cidOf(sha256(bytes)), '-o', 'got')
  assert.equal(got.code, 0, got.stderr)
  assert(readFileSync(join(desk.directory, 'got')).equals(bytes))
  assert.equal(wasBeside, true)
  const views = MirrorView.array().parse(lastJson(await desk.mesh('mirror', 'ls', '--json')))
  assert.deepEqual(
    views.map(({ url, hits, wrong, broken }) => [urls.indexOf(url), hits, wrong, broken]),
    [
      [0, 0, 0, 0],
      [1, 0, 1, 0],
      [2, 0, 0, 1],
      [3, 1, 0, 0],
    ],
  )
  assert.match((await desk.mesh('mirror', 'ls')).stdout, /HITS +WRONG +BROKEN/)
})

test('mirror: a node with the mirror role caches and serves blobs', async (t) => {
  await using mesh = await openMesh(t)
  const origin = await mesh.start({ name: 'origin', role: 'root,store', isProcess: true })
  const desk = mesh.desk(origin)
  writeTree(desk)
  const cid = await put(desk, 'tree')
  const mirror = await mesh.start({
    name: 'mirror',
    isProcess: true,
    role: 'mirror',
    listen: 'none',
    args: ['--mirror', origin.file.http],
  })
  const url = mirror.file.http

  await t.test('mirror: eight clients at once cost the origin one transfer', async () => {
    const before = await sentBytes(origin)
    const all = await Promise.all(Array.from({ length: 8 }, () => get(`${url}/cas/${BIG_DIGEST}`)))
    for (const { status, bytes } of all) {
      assert.equal(status, 200)
      assert(bytes.equals(BIG))
    }
    assert.equal((await sentBytes(origin)) - before, BIG.byteLength)
    assert.equal(await metric(mirror, 'mesh_mirror_bytes_total{direction="in"}'), BIG.byteLength)
    assert.equal(
      await metric(mirror, 'mesh_mirror_bytes_total{direction="out"}'),
      8 * BIG.byteLength,
    )
    assert.equal(await metric(mirror, 'mesh_mirror_pulls'), 0)
  })

  await t.test(
    'mirror: a mirror node serves a whole tree, and still does after the origin is killed',
    async () => {
      const fetch = async (name: string): Promise<void> => {
        const node = await mesh.start({ name, role: 'root,store', args: ['--mirror', url] })
        const other = mesh.desk(node)
        const ended = await other.mesh('get', cid, '-o', 'tree')
        assert.equal(ended.code, 0, ended.stderr)
        assert(readFileSync(join(other.directory, 'tree/big')).equals(BIG))
        await node.stop()
      }
      await fetch('first')
      assert.equal((await get(`${url}/cas/${sha256('absent')}`)).status, 404)
      await origin.kill()
      await fetch('second')
      assert((await metric(mirror, 'mesh_mirror_reads_total{result="hit"}')) > 0)
    },
  )

  await t.test('mirror: a mirror node keeps its blobs across a kill and restart', async () => {
    await mirror.kill()
    const again = await mesh.start({
      name: 'mirror',
      role: 'mirror',
      listen: 'none',
      args: ['--mirror', origin.file.http],
    })
    assert((await get(`${again.file.http}/cas/${BIG_DIGEST}`)).bytes.equals(BIG))
    // The upstream is offline, so the mirror cannot know that a blob is absent, and the upstream is suspended.
    assert.equal((await get(`${again.file.http}/cas/${sha256('absent')}`)).status, 503)
    const [view] = (await mesh.desk(again).ask(MirrorView.array(), '/api/mirrors')) ?? []
    assert.equal(view?.state, 'suspended')
    assert.match(view.reason ?? '', /ECONNREFUSED/)
  })
})

test('mirror: a mirror with a parent pulls from the nodes of its mesh', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const [shop, mirror] = await Promise.all([
    // Use HTTP only. With two transports, a slow transfer is hedged and some bytes arrive twice.
    mesh.start({ name: 'shop', role: 'store', listen: 'none', parents: [root] }),
    mesh.start({ name: 'mirror', role: 'mirror', listen: 'none', parents: [root] }),
  ])
  await mesh.desk(root).untilReady('shop', 'mirror')
  const desk = mesh.desk(shop)
  await put(desk, desk.write('big', BIG))
  const { status, bytes } = await get(`${mirror.file.http}/cas/${BIG_DIGEST}`)
  assert.equal(status, 200)
  assert(bytes.equals(BIG))
  assert.equal(await sentBytes(shop), BIG.byteLength)
  assert.equal((await get(`${mirror.file.http}/cas/${sha256('absent')}`)).status, 404)
})
