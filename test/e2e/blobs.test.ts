/** Transfer of inputs to workers: between peers, despite lost or corrupt copies, and from HTTP mirrors. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import {
  createReadStream,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import { test } from 'node:test'
import { cidOf, sha256, type Digest } from '../../src/wire/core/digest.ts'
import { lacks } from '../support/needs.ts'
import { freePort, openMesh, problem, submitted, until, type Daemon, type Mesh } from './meshes.ts'

const BIG_BYTES = 5 * 1024 * 1024
/** The output of `made`. It has no repeated chunks, so a corrupt chunk cannot be recovered from another. */
const BIG = Buffer.from(
  Array.from({ length: 1_000_000 }, (_, at) => `${at + 1}\n`).join(''),
).subarray(0, BIG_BYTES)

/** A graph in which `made` can run on any numbered worker, and `used` only on worker `number`. */
const graph = (number: number, more = ''): string => `mesh = 1
[derivation.made]
builder = "/bin/sh"
args = ["-c", 'mkdir $out; seq 1000000 | head -c ${BIG_BYTES} > $out/big; echo small > $out/small']
needs = { features = ["numbered"] }
[derivation.used]
builder = "/bin/sh"
args = ["-c", 'wc -c < $made/big > $out; cat $made/small >> $out; echo "${more}" >> $out']
inputs.made = { output = "made" }
needs = { features = ["w${number}"] }
`

const blobPath = (daemon: Daemon, digest: Digest): string =>
  join(daemon.directory, 'store', 'blob', digest.slice(0, 2), digest)

function worker(mesh: Mesh, root: Daemon, number: number, isProcess = false): Promise<Daemon> {
  return mesh.start({
    name: `w${number}`,
    isProcess,
    // A keeper would fetch the outputs before a job needs them.
    role: 'worker',
    listen: 'none',
    cpus: Math.min(2, number),
    parents: [root],
    args: ['--feature', `w${number}`, '--feature', 'numbered'],
  })
}

test('blobs: an output moves directly between workers, bypassing the root', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const [dev] = await Promise.all([
    mesh.start({ name: 'dev', role: 'client', parents: [root] }),
    worker(mesh, root, 1),
    worker(mesh, root, 2),
  ])
  const desk = mesh.desk(dev)
  await desk.untilReady('w1', 'w2')
  // `made` can only run on w1, `used` on w2: the bytes have to travel.
  assert.equal((await mesh.mesh(root, ['drain', 'w2'])).code, 0)
  const submitting = desk.follow('submit', desk.write('graph.mesh.toml', graph(2)), '--json')
  await desk.untilJob('made', 'done')
  assert.equal((await mesh.mesh(root, ['undrain', 'w2'])).code, 0)
  const ended = await submitting.ended
  assert.equal(ended.code, 0, ended.stderr)
  assert.equal((await desk.job('made')).attempts[0]?.node, 'w1')
  assert.equal((await desk.job('used')).attempts[0]?.node, 'w2')
  const { bytes } = submitted(ended)
  assert(bytes.peer >= BIG_BYTES, `${bytes.peer} bytes from peers`)
  assert.deepEqual([bytes.root, bytes.mirror], [0, 0])
  assert(
    !existsSync(join(root.directory, 'store', 'blob')) ||
      readdirSync(join(root.directory, 'store', 'blob')).length === 0,
  )

  // A corrupt copy at one of two sources is neither used nor propagated.
  const digest = sha256(BIG)
  const path = join(mesh.directory, 'w1', 'store', 'blob', digest.slice(0, 2), digest)
  damage(path)
  await worker(mesh, root, 4)
  await desk.untilReady('w4')
  const again = await desk.mesh(
    'submit',
    desk.write('again.mesh.toml', graph(4, 'again')),
    '--json',
    '-o',
    'again',
  )
  assert.equal(again.code, 0, again.stderr)
  assert.deepEqual(submitted(again).jobs, { built: 1, cached: 1, failed: 0, cancelled: 0 })
  assert.equal((await desk.job('used')).attempts.at(-1)?.node, 'w4')
  assert.equal(desk.read('again/used'), `${BIG_BYTES}\nsmall\nagain\n`)
  const metrics = await (await fetch(`${dev.file.http}/metrics`)).text()
  assert.match(metrics, /kind="locate"\} 0$/m, 'the root had told where the output is')
  assert.equal(
    sha256(readFileSync(join(mesh.directory, 'w4', 'store', 'blob', digest.slice(0, 2), digest))),
    digest,
  )
})

/** Corrupts one byte of a file, as a bad disk would. */
function damage(path: string): void {
  const bytes = readFileSync(path)
  bytes[100] = 1
  writeFileSync(path, bytes)
}

test('blobs: an output whose only copy is lost or corrupt is rebuilt', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const [dev, w1] = await Promise.all([
    mesh.start({ name: 'dev', role: 'client', parents: [root] }),
    worker(mesh, root, 1, true),
    mesh.start({
      name: 'other',
      role: 'worker',
      parents: [root],
      args: ['--feature', 'other', '--isolation', 'host'],
    }),
  ])
  const desk = mesh.desk(dev)
  await desk.untilReady('w1', 'other')
  // A request that only waits for an absent worker gives its outputs up, and their rebuild then does not count.
  const gate = join(mesh.directory, 'gate')
  const file = desk.write(
    'graph.mesh.toml',
    `${graph(2)}[derivation.running]
builder = "/bin/sh"
args = ["-c", 'until [ -e ${gate} ]; do sleep 0.05; done; echo > $out']
needs = { features = ["other"] }
sealed = false
`,
  )
  const following = desk.follow('submit', file, '--json')
  await desk.untilJob('made', 'done')
  await w1.kill()
  const w2 = await worker(mesh, root, 2)
  await desk.untilReady('w2')
  writeFileSync(gate, '')
  const ended = await following.ended
  assert.equal(ended.code, 0, ended.stderr)
  assert.equal(desk.read('result/used'), `${BIG_BYTES}\nsmall\n\n`)
  const made = await desk.job('made')
  assert.deepEqual(
    [made.rewinds, made.attempts.map(({ node, state }) => [node, state])],
    [
      1,
      [
        ['w1', 'done'],
        ['w2', 'done'],
      ],
    ],
  )
  const request = await desk.untilRequest('there', () => true)
  assert.match(request.notices.join(), /an output of made was lost[\s\S]*built again, 1 of 3/)
  assert.match(ended.stderr, /an output of made was lost/)

  const digest = sha256(BIG)
  damage(blobPath(w2, digest))
  await worker(mesh, root, 4)
  await desk.untilReady('w4')
  // w2 finds that its copy is damaged before w4 gets any of it.
  const again = await desk.mesh(
    'submit',
    desk.write('again.mesh.toml', graph(4, 'again')),
    '--json',
  )
  assert.equal(again.code, 0, again.stderr)
  assert.match(again.stderr, /an output of made was lost[\s\S]*it is built again/)
})

/** Writes one blob in the directory layout of a static HTTP mirror. */
function mirrorDirectory(directory: string, text: string): void {
  const digest = sha256(text)
  mkdirSync(join(directory, 'cas', 'sha256', digest.slice(0, 2)), { recursive: true })
  writeFileSync(join(directory, 'cas', 'sha256', digest.slice(0, 2), digest), text)
}

test('blobs: inputs are fetched from mirrors even if one mirror is down', async (t) => {
  await using mesh = await openMesh(t)
  const plain = join(mesh.directory, 'plain')
  mirrorDirectory(plain, 'from a plain directory\n')
  const server = createServer((request, response) => {
    const path = join(plain, new URL(request.url ?? '', 'http://mirror').pathname)
    if (!existsSync(path) || !statSync(path).isFile()) return void response.writeHead(404).end()
    response.setHeader('content-length', statSync(path).size)
    if (request.method === 'HEAD') return void response.end()
    createReadStream(path).pipe(response)
  }).listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.after(() => server.close())
  const address = server.address()
  assert(typeof address === 'object' && address !== null)
  const port = await freePort()
  const args = [
    '--mirror',
    `http://127.0.0.1:${port}`,
    '--mirror',
    `http://127.0.0.1:${address.port}/`,
  ]
  const root = await mesh.start({ name: 'root', role: 'root' })
  const [dev] = await Promise.all([
    mesh.start({ name: 'dev', role: 'client', parents: [root], args }),
    mesh.start({ name: 'w1', role: 'worker,store', listen: 'none', parents: [root], args }),
  ])
  const desk = mesh.desk(dev)
  await desk.untilReady('w1')
  const build = async (text: string): Promise<void> => {
    desk.write(
      'graph.mesh.toml',
      `mesh = 1\n[derivation.a]\nbuilder = "/bin/sh"\nargs = ["-c", 'cat $far > $out']\ninputs.far = { cid = "${cidOf(sha256(text))}" }\n`,
    )
    const ended = await desk.mesh('submit', 'graph.mesh.toml', '--json')
    assert.equal(ended.code, 0, ended.stdout)
    assert.equal(desk.read('result/a'), text)
    assert.equal(submitted(ended).bytes.root, 0)
  }

  await t.test('blobs: a plain directory behind a web server is a mirror', () =>
    build('from a plain directory\n'),
  )

  await t.test('blobs: a blob that no node or mirror has gives MESH0601', async () => {
    const missing = await desk.mesh('get', cidOf(sha256('nowhere')), '-o', 'absent', '--json')
    const { code, message, hints } = problem(missing)
    assert.deepEqual([missing.code, code], [5, 'MESH0601'])
    assert.match([message, ...hints].join(), /no mirror of the node that was asked.*--mirror URL/)
  })

  await t.test(
    'blobs: nginx is a mirror without any plug-in',
    { skip: lacks('nginx') },
    async () => {
      const directory = join(mesh.directory, 'nginx')
      mirrorDirectory(directory, 'from nginx\n')
      const config = join(mesh.directory, 'nginx.conf')
      const temporary = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi']
        .map((kind) => `${kind}_temp_path ${mesh.directory};`)
        .join(' ')
      writeFileSync(
        config,
        `daemon off; master_process off; pid ${mesh.directory}/nginx.pid; error_log stderr; events {}
http { access_log off; ${temporary} server { listen 127.0.0.1:${port}; root ${directory}; } }
`,
      )
      const nginx = spawn('nginx', ['-c', config, '-e', 'stderr'], { stdio: 'ignore' })
      try {
        await until('nginx to listen', async () =>
          existsSync(join(mesh.directory, 'nginx.pid')) ? true : undefined,
        )
        await build('from nginx\n')
      } finally {
        nginx.kill('SIGKILL')
        await once(nginx, 'exit')
      }
    },
  )
})
