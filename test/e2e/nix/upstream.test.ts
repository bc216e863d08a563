/** Tests upstream binary caches: the mesh fetches missing objects from them and serves them to clients. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { existsSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import { test } from 'node:test'
import { freePort, openMesh, submitted, until, type Mesh } from '../meshes.ts'
import { startNginx } from '../nginx.ts'
import { openNix, type Nix } from './nix.ts'
import { filesWith } from '../../support/files-with.ts'

interface Cache extends AsyncDisposable {
  readonly url: string
  readonly directory: string
  readonly key: string
}

/** The objects of `paths`, signed and compressed as caches have them, behind nginx. */
async function openCache(
  mesh: Mesh,
  nix: Nix,
  paths: readonly string[],
  compression: string,
  login?: string,
): Promise<Cache> {
  const directory = join(mesh.directory, `cache-${compression}`)
  const secret = (await nix.lines('nix', 'key', 'generate-secret', '--key-name', 'test-1')).join('')
  const file = join(mesh.directory, 'secret')
  writeFileSync(file, secret)
  const to = `file://${directory}?compression=${compression}&secret-key=${file}`
  await nix.lines('nix', 'copy', '--to', to, ...paths)
  // Otherwise `mesh submit` would take them from the local store.
  await nix.lines('nix-store', '--delete', ...paths)
  const nginx = await startNginx(mesh.directory, 'static-mirror.conf', {
    'root /srv/mesh;': `root ${directory};`,
    // It serves the whole directory.
    'location / {\n        return 404;': `location / { ${login === undefined ? '' : `if ($http_authorization != "Basic ${btoa(login)}") { return 401; }`}`,
  })
  const key = Buffer.from(secret.slice('test-1:'.length), 'base64').subarray(32).toString('base64')
  return {
    url: nginx.url,
    directory,
    key: `test-1:${key}`,
    [Symbol.asyncDispose]: () => nginx[Symbol.asyncDispose](),
  }
}

for (const compression of ['xz', 'zstd'])
  test(`nix: objects in an upstream cache are not built (${compression})`, async (t) => {
    await using mesh = await openMesh(t)
    const nix = openNix(t, mesh.directory)
    if (nix === undefined) return
    const derivations = await nix.instantiate('graph.nix')
    const top = derivations.get('top') ?? ''
    const made = await nix.lines('nix-store', '-r', derivations.get('lib') ?? '')
    await using cache = await openCache(mesh, nix, made, compression)
    const node = await mesh.start({
      name: 'one',
      role: 'root,worker,store',
      args: ['--upstream', cache.url, '--upstream-key', cache.key],
    })
    const desk = mesh.desk(node)
    const told = submitted(
      await desk.mesh('submit', nix.root + top, '--json', '--progress', 'quiet'),
    )
    assert.equal(told.jobs.failed, 0)
    const names = (await desk.jobs()).map(({ name }) => name)
    assert.deepEqual(names.toSorted(), ['flat.txt', 'lib-1.0', 'lib-1.0-dev', 'top', 'tree'])
    const log = await desk.mesh('logs', 'lib-1.0-dev')
    assert.match(log.stdout + log.stderr, /fetching http.*\.nar\.(?:xz|zst)/)
    const [out = ''] = await nix.lines('nix-store', '-r', top)
    const listed = await desk.mesh('cat', `${told.outputs['top']?.['out']?.cid}/registration`)
    assert(listed.stdout.includes((await nix.known(out)).hash))

    // Another node proxies objects it never built, with the upstream cache's signature.
    const mirror = await mesh.start({
      name: 'mirror',
      role: 'root,store',
      args: ['--upstream', cache.url, '--upstream-key', cache.key],
    })
    const other = openNix(t, join(mesh.directory, 'other'), { 'trusted-public-keys': cache.key })
    assert(other)
    const copy = ['copy', '--from', `${mirror.file.http}/nix`, ...made]
    assert.equal((await other.run('nix', copy)).code, 0)
    await nix.lines('nix-store', '-r', derivations.get('lib') ?? '')
    for (const path of made) assert.deepEqual(await other.known(path), await nix.known(path))

    // A worker unpacks the archives that the node has kept.
    rmSync(join(cache.directory, 'nar'), { recursive: true })
    await mesh.start({ name: 'worker', role: 'worker', parents: [mirror] })
    const later = mesh.desk(mirror)
    await later.untilReady('worker')
    await nix.lines('nix-store', '--delete', out)
    const again = await later.mesh('submit', nix.root + top, '--json', '--progress', 'quiet')
    assert.deepEqual(submitted(again).outputs['top'], told.outputs['top'])
    const unpacking = await later.mesh('logs', 'lib-1.0-dev')
    assert.match(unpacking.stdout + unpacking.stderr, /unpacking the mesh's archive/)
    assert.doesNotMatch(unpacking.stdout + unpacking.stderr, /fetching/)
  })

test('nix: a corrupt or failing upstream cache is reported', async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, mesh.directory)
  if (nix === undefined) return
  const derivations = await nix.instantiate('graph.nix')
  const lib = derivations.get('lib') ?? ''
  await using cache = await openCache(mesh, nix, await nix.lines('nix-store', '-r', lib), 'none')
  const submitAt = async (name: string, key: string) => {
    const args = ['--upstream', cache.url, '--upstream-key', key]
    const desk = mesh.desk(await mesh.start({ name, role: 'root,worker,store', args }))
    return submitted(await desk.mesh('submit', nix.root + lib, '--json', '--progress', 'quiet'))
  }
  // An object without a trusted signature is a miss.
  const stranger = `other-1:${Buffer.alloc(32, 1).toString('base64')}`
  assert.deepEqual((await submitAt('careful', stranger)).jobs, {
    built: 1,
    cached: 0,
    failed: 0,
    cancelled: 0,
  })

  // While an archive download stalls, the job's log names it.
  const silent = createServer(({ url = '', method }, response) => {
    const file = join(cache.directory, url)
    if (!existsSync(file)) response.writeHead(404).end()
    else if (method === 'HEAD' || !url.startsWith('/nar/')) response.end(readFileSync(file))
  }).listen(0, '127.0.0.1')
  t.after(() => silent.close().closeAllConnections())
  await once(silent, 'listening')
  const address = silent.address()
  assert(typeof address === 'object' && address !== null)
  const flags = ['--upstream', `http://127.0.0.1:${address.port}`, '--upstream-key', cache.key]
  const waiting = mesh.desk(
    await mesh.start({ name: 'waiting', role: 'root,worker,store', args: flags }),
  )
  assert.equal((await waiting.mesh('submit', '--detach', nix.root + lib)).code, 0)
  await until('the URL in the log', async () => {
    const [job] = await waiting.jobs()
    const { stdout, stderr } = await waiting.mesh('logs', job?.id ?? '')
    return /fetching http:\S+\.nar/.exec(stdout + stderr) ?? undefined
  })
  silent.close().closeAllConnections()

  for (const name of readdirSync(join(cache.directory, 'nar'))) {
    const file = join(cache.directory, 'nar', name)
    writeFileSync(
      file,
      readFileSync(file).map((byte) => (byte === 0x6c ? 0x4c : byte)),
    )
  }
  const { failures } = await submitAt('lied-to', cache.key)
  assert.equal(failures[0]?.code, 'MESH0504')
  rmSync(join(cache.directory, 'nar'), { recursive: true })
  const gone = await submitAt('alone', cache.key)
  assert.deepEqual(gone.jobs, { built: 1, cached: 0, failed: 0, cancelled: 0 })
})

test('nix: the password of an upstream stays on its node', async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, mesh.directory)
  if (nix === undefined) return
  const derivations = await nix.instantiate('graph.nix')
  const made = await nix.lines('nix-store', '-r', derivations.get('lib') ?? '')
  const login = 'ci:pw-of-upstream'
  await using cache = await openCache(mesh, nix, made, 'zstd', login)
  const urls = [`http://127.0.0.1:${await freePort()}`, cache.url].map((url) =>
    url.replace('//', `//${login}@`),
  )
  const args = ['--upstream', urls.join(), '--upstream-key', cache.key]
  const root = await mesh.start({ name: 'root', role: 'root,worker,store' })
  const desk = mesh.desk(
    await mesh.start({ name: 'dev', role: 'client', parents: [root], args, isProcess: true }),
  )
  await desk.untilReady('root')
  const top = nix.root + derivations.get('top')
  assert.match(
    (await desk.mesh('submit', top, '--no-fallback')).stderr,
    /ci:\*\*\*@.*cannot be queried/,
  )
  assert.equal(submitted(await desk.mesh('submit', top, '--fallback', '--json')).state, 'done')
  assert.deepEqual((await desk.jobs()).map(({ name }) => name).toSorted(), [
    'flat.txt',
    'top',
    'tree',
  ])

  for (const name of readdirSync(join(cache.directory, 'nar')))
    writeFileSync(join(cache.directory, 'nar', name), 'damaged')
  const alone = mesh.desk(
    await mesh.start({ name: 'alone', role: 'root,worker,store', args, isProcess: true }),
  )
  const { code, stderr } = await alone.mesh('submit', top)
  assert.equal(code, 0, stderr)
  assert.match(stderr, /ci:\*\*\*@.*built from source/)
  assert.match(
    readFileSync(join(mesh.directory, 'dev.log'), 'utf8'),
    /<redacted>@.*does not answer/,
  )
  assert.deepEqual(filesWith('pw-of-upstream', mesh.directory), [])
})
