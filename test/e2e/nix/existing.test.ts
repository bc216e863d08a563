/** `mesh submit` builds only what neither the user's substituters nor the local store have. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { chmodSync, existsSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import { test } from 'node:test'
import { parseNarInfo, publicKeyFromSecret } from '../../../src/nix/caches/narinfo.ts'
import { hashPartOfPath } from '../../../src/nix/encoding/store-path.ts'
import { lacks, NEWER_NIX } from '../../support/needs.ts'
import { openMesh, problem, submitted } from '../meshes.ts'
import { openNix } from './nix.ts'

test('nix: existing outputs', async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, mesh.directory)
  if (nix === undefined) return
  const desk = mesh.desk(await mesh.start({ name: 'one', role: 'root,worker,store' }))
  const [secret = ''] = await nix.lines('nix', 'key', 'generate-secret', '--key-name', 'test-1')
  const key = publicKeyFromSecret(secret)
  const cache = join(mesh.directory, 'cache')
  const signing = `file://${cache}?compression=none&secret-key=${desk.write('key', secret)}`
  const asked = new Set<string>()
  let failing: 'never' | 'at first' | 'always' = 'never'
  // 127.0.0.1 would count as a substituter that workers cannot reach.
  await using server = createServer(({ url = '', method, headers }, response) => {
    const file = join(cache, url.replace('/private', ''))
    const isFirst = !asked.has(method + url)
    asked.add(method + url)
    if (failing === 'always' || (failing === 'at first' && isFirst)) response.writeHead(503).end()
    else if (url.startsWith('/private') && headers.authorization !== `Basic ${btoa('me:pw')}`)
      response.writeHead(401).end()
    else if (existsSync(file)) response.end(readFileSync(file))
    else response.writeHead(404).end()
  }).listen(0, '127.0.0.2')
  await once(server, 'listening')
  const address = server.address()
  assert(typeof address === 'object' && address !== null)
  const url = `http://127.0.0.2:${address.port}`
  const netrc = desk.write('netrc', 'machine 127.0.0.2 login me password pw\n')
  const configure = (substituter: string, keys = key): void => {
    desk.env['NIX_CONFIG'] =
      `substitute = true\nsubstituters = ${substituter}\ntrusted-public-keys = ${keys}\nnetrc-file = ${netrc}`
  }
  const drvOf = async (tag: string, name: string): Promise<string> =>
    (await nix.lines('nix-instantiate', 'chain.nix', '--argstr', 'tag', tag, '-A', name)).join()
  /** Returns the outputs of `low`, `middle` and `high`. */
  const buildLocally = async (tag: string): Promise<string[]> =>
    nix.lines('nix-store', '-qR', ...(await nix.lines('nix-store', '-r', await drvOf(tag, 'high'))))
  const publish = async (tag: string): Promise<string[]> => {
    const paths = await buildLocally(tag)
    await nix.lines('nix', 'copy', '--to', signing, ...paths)
    await nix.lines('nix-store', '--delete', ...paths)
    return paths
  }
  const submit = async (
    tag: string,
    name: string,
    ...args: string[]
  ): ReturnType<typeof desk.mesh> =>
    desk.mesh('submit', nix.root + (await drvOf(tag, name)), '--json', '-o', tag, ...args)
  /** Submits `top`, and returns the derivations whose builder ran. */
  const built = async (tag: string, ...args: string[]): Promise<string[]> => {
    const ended = await submit(tag, 'top', ...args)
    assert.equal(ended.code, 0, ended.stdout + ended.stderr)
    const names: string[] = []
    for (const name of ['low', 'middle', 'high', 'top'])
      if ((await desk.mesh('logs', `${tag}-${name}`)).stdout.includes('building')) names.push(name)
    return names
  }

  await t.test('a substituter that fails each request once is asked again', async () => {
    configure(url)
    const [low] = await publish('flaky')
    failing = 'at first'
    assert.deepEqual(await built('flaky'), ['top'])
    assert.equal(existsSync(nix.root + low), false)
  })

  await t.test('a cache that keeps failing is a miss, unless the user refuses that', async () => {
    failing = 'always'
    const mirror = await mesh.start({
      name: 'mirror',
      role: 'root,store',
      args: ['--upstream', url, '--strict-upstreams'],
    })
    const [ended, { status }] = await Promise.all([
      submit('down', 'top', '--no-fallback'),
      fetch(`${mirror.file.http}/nix/${'a'.repeat(32)}.narinfo`),
    ])
    assert.match(problem(ended).message, /127\.0\.0\.2.*HTTP status 503/)
    assert.deepEqual([ended.code, status], [75, 503])
    assert.deepEqual(await built('down'), ['low', 'middle', 'high', 'top'])
    // Nix itself would skip this one, which only it can read.
    configure(`${url}/?trusted=1\ndownload-attempts = 1`)
    const refused = await submit('skipped', 'top', '--no-fallback')
    assert.match(problem(refused).message, /trusted.*HTTP status 503/)
    const warned = await submit('skipped', 'middle')
    assert.equal(warned.code, 0, warned.stderr)
    assert.match(warned.stderr, /trusted.*HTTP status 503; 2 derivations/)
    configure(url)
  })

  await t.test('only the path whose archive is lost is built', async () => {
    failing = 'never'
    const [low = ''] = await publish('lost')
    const info = parseNarInfo(readFileSync(join(cache, `${hashPartOfPath(low)}.narinfo`), 'utf8'))
    rmSync(join(cache, info?.url ?? ''))
    assert.deepEqual(await built('lost'), ['low', 'top'])
  })

  await t.test('a substituter needs a trusted key', async () => {
    configure(url, '')
    await publish('unsigned')
    assert.deepEqual(await built('unsigned'), ['low', 'middle', 'high', 'top'])
  })

  await t.test('Nix downloads from a substituter that needs a password', async () => {
    configure(`${url}/private`)
    await publish('secret')
    assert.deepEqual(await built('secret'), ['top'])
  })

  await t.test('valid local outputs are used, and leftovers are not', async () => {
    configure('')
    const [, , high = ''] = await buildLocally('local')
    await nix.lines('nix-store', '--delete', high)
    writeFileSync(nix.root + high, 'left by an interrupted build')
    assert.deepEqual(await built('local'), ['high', 'top'])
  })

  await t.test('an output keeps its contents when another output has to be built', async () => {
    await nix.lines('nix-store', '-r', await drvOf('kept', 'app'))
    const outputs = await nix.lines('nix-store', '-q', await drvOf('kept', 'split'))
    await nix.lines('nix-store', '--delete', ...outputs.filter((path) => path.endsWith('-dev')))
    for (const name of ['app', 'plugin'])
      assert.deepEqual(submitted(await submit('kept', name)).failures, [])
  })

  await t.test('a required file comes from the local store', async () => {
    await nix.lines('nix-store', '--add-fixed', 'sha256', desk.write('private.txt', 'bought'))
    assert.equal(submitted(await submit('bought', 'licensed')).state, 'done')
    assert.equal(desk.read('bought/licensed'), 'bought')
  })

  await t.test('a changed local output is refused', async () => {
    const [low] = await buildLocally('changed')
    chmodSync(nix.root + low, 0o644)
    writeFileSync(nix.root + low, 'changed')
    assert.equal(problem(await submit('changed', 'top')).code, 'MESH0502')
  })

  await t.test('a bootstrap of the compiler is announced', async () => {
    const warning = /bootstrapped from source, since no binary cache has bootstrap-tools/
    assert.match((await submit('first', 'bootstrapped', '--progress', 'quiet')).stderr, warning)
    assert.doesNotMatch((await submit('second', 'bootstrapped')).stderr, warning)
  })

  await t.test('the newest Nix is queried alike', { skip: lacks('a newer Nix') }, async () => {
    configure(`${url}/private`)
    await publish('newest')
    desk.env['PATH'] = `${NEWER_NIX}:${desk.env['PATH']}`
    assert.deepEqual(await built('newest'), ['top'])
  })
})
