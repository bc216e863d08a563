/** A store path is served while any node has its files, and a pinned closure outlasts full stores and lost machines. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { rmSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import * as z from 'zod'
import { encodeNix32 } from '../../../src/nix/encoding/nix32.ts'
import { hashPartOfPath } from '../../../src/nix/encoding/store-path.ts'
import { startEtcd } from '../../support/etcd.ts'
import { lacks } from '../../support/needs.ts'
import { joinRoot } from '../join-root.ts'
import { freePort, openMesh, problem, tcp, until, type Daemon } from '../meshes.ts'
import { printed, SeveralRoots, untilRoots } from '../roots/several-roots.ts'
import { make, openUpstream, signedForGuix, upload } from './archives.ts'
import { Contents, servedBy } from './contents.ts'
import { Nix, openNix } from './nix.ts'
import {
  copied,
  fill,
  Made,
  outputCid,
  pin,
  pinOnNode,
  pins,
  QUOTA,
  untilKept,
  untilPinned,
  untilStores,
} from './pins.ts'

for (const holder of ['root', 'w1'])
  test(`nix: a path keeps its content while ${holder} has its files`, async (t) => {
    await using mesh = await openMesh(t)
    const ann = openNix(t, join(mesh.directory, 'ann'))
    if (ann === undefined) return
    const root = await mesh.start({ name: 'root', role: 'root,store', args: QUOTA })
    const worker = await mesh.start({ name: 'w1', role: 'worker', parents: [root], args: QUOTA })
    const desk = mesh.desk(root)
    await desk.untilReady('w1')
    const own = new Contents(ann, 'files')
    const other = new Contents(new Nix(join(mesh.directory, 'bob')), 'files')
    const [, built] = await own.lines(desk, 'release1')
    const [, random] = await own.lines(desk, 'left')
    // These closures have the files of `library` and `random`, but are not the ones that their decisions name.
    for (const name of ['release1', 'left'])
      await pinOnNode(holder === 'root' ? root : worker, await outputCid(own, desk, name))
    for (const node of [root, worker]) await fill(mesh.desk(node))

    // A new node has not read those closures.
    const dev = await mesh.start({ name: 'dev', role: 'client', parents: [root] })
    assert.notEqual(await servedBy(dev, await own.path('library')), undefined)
    assert.equal((await own.lines(mesh.desk(dev), 'release2'))[1], built)
    const release = await own.path('release1')
    assert.deepEqual(await copied(dev, join(mesh.directory, 'first'), release), [built, built])
    // This store has built another content for the path.
    await other.build('random')
    assert.equal((await other.lines(mesh.desk(dev), 'right'))[1], random)
  })

test('nix: an operator pins releases', async (t) => {
  await using mesh = await openMesh(t)
  const ann = openNix(t, join(mesh.directory, 'ann'))
  if (ann === undefined) return
  const root = await mesh.start({ name: 'root', role: 'root,worker,store', args: QUOTA })
  const store = await mesh.start({ name: 's1', role: 'store', parents: [root], args: QUOTA })
  await joinRoot(mesh, root, { name: 'dev', role: 'client' })
  const dev = mesh.desk(await mesh.start({ name: 'dev', listen: 'none' }))
  const desk = mesh.desk(root)
  await untilStores(desk, 's1')
  const own = new Contents(ann, 'labels')
  const [first, second] = [await own.path('release1'), await own.path('release2')]
  const library = await own.path('library')
  const failure = async (...args: string[]) => problem(await desk.mesh(...args, '--json'))

  await t.test('a path that the mesh lacks, a derivation and a member are refused', async () => {
    assert.match((await failure('pin', first)).message, /no connected node has .*-release1$/)
    assert.equal((await failure('pin', await own.drv('release1'))).code, 'MESH0210')
    assert.equal((await failure('pin', first, second)).code, 'MESH0002')
    for (const label of ['prod ', 'a\nb'])
      assert.equal((await failure('pin', first, '--label', label)).code, 'MESH0002')
    assert.equal((await failure('pin', '--label', 'prod')).code, 'MESH0002')
    await own.lines(desk, 'release1')
    assert.equal(problem(await dev.mesh('pin', '--json', first)).code, 'MESH0603')
    assert.deepEqual(await pins(desk), [])
  })

  await t.test('the next release takes the label over, but not one that fails', async () => {
    assert.match(
      await printed(desk, 'pin', first, '--label', 'prod'),
      /^pinned \S+-release1 as prod on (root and s1|s1 and root): 2 store paths, /,
    )
    await failure('pin', second, '--label', 'prod')
    assert.deepEqual(
      (await pins(dev)).map(({ paths }) => paths),
      [[first]],
    )
    await own.lines(desk, 'release2')
    // As nix-build makes it for a store below another directory.
    symlinkSync(second, join(desk.directory, 'result'))
    const made = await pin(desk, './result', '--label', 'prod')
    assert.deepEqual([made.paths, made.replaced?.paths], [[second], [first]])
    assert.match(await printed(dev, 'pin'), /^LABEL .*\nprod +2 .*-release2\n$/)
    assert.doesNotMatch(await printed(desk, 'image', 'ls'), /prod/)
    for (const node of [root, store]) await fill(mesh.desk(node))
    // The listing, the registration, the release, and the library's two directories and three files.
    for (const node of [root, store]) await untilPinned(mesh.desk(node), 8)
    const [seen, has] = await copied(store, join(mesh.directory, 'prod'), second)
    assert.equal(has, seen)
  })

  await t.test('a path that two pins share stays with the other one', async () => {
    await pin(desk, library)
    assert.deepEqual(JSON.parse(await printed(desk, 'unpin', '--json', '--label', 'prod')).paths, [
      second,
    ])
    const hash = await servedBy(root, library)
    for (const node of [root, store]) await fill(mesh.desk(node))
    for (const node of [root, store]) await untilPinned(mesh.desk(node), 7)
    assert.equal(await servedBy(store, library), hash)
    assert.notEqual(hash, undefined)
  })

  await t.test('a drop wins over a pin, and the list says so', async () => {
    await printed(desk, 'drop', library)
    assert.equal(await servedBy(root, library), undefined)
    assert.match((await failure('pin', library)).message, /has dropped/)
    assert.match((await pins(desk))[0]?.problem ?? '', /dropped the pinned content of .*-library;/)
    await printed(desk, 'unpin', library)
    assert.equal((await failure('unpin', library)).code, 'MESH0601')
  })

  await t.test('the CID of an output is pinned in the same way', async () => {
    const next = new Contents(ann, 'cid')
    const cids = [await outputCid(next, desk, 'release1'), await outputCid(next, desk, 'release2')]
    const warned = await dev.mesh('pin', cids[0] ?? '')
    assert.match(warned.stderr, /^warning: only this node keeps these store paths/)
    assert.equal(warned.code, 0)
    for (const cid of cids) {
      const made = await pin(desk, cid, '--label', 'by-cid')
      assert.deepEqual([made.cid, made.stores.length], [cid, 2])
    }
    const listed = z.array(Made).parse(JSON.parse(await printed(desk, 'pin', '--json')))
    assert.deepEqual(
      listed.map(({ cid }) => cid),
      [cids[1]],
    )
    await printed(desk, 'unpin', cids[1] ?? '')
    assert.deepEqual(JSON.parse(await printed(desk, 'pin', '--json')), [])
  })
})

test('nix: a pin covers a dropped content that returns', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const desk = mesh.desk(root)
  const one = await make('zstd', 1_000)
  assert.equal(await upload(root, one), 201)
  await pin(desk, one.info.path, '--label', 'prod')
  await printed(desk, 'drop', one.info.path)
  assert.match((await pins(desk))[0]?.problem ?? '', /dropped the pinned content/)
  assert.equal(await upload(root, one), 201)
  await until('a sound pin', async () =>
    (await pins(desk)).find((made) => made.problem === undefined),
  )
})

test('nix: a pin follows a path that is dropped and built again', async (t) => {
  await using mesh = await openMesh(t)
  const ann = openNix(t, join(mesh.directory, 'ann'))
  if (ann === undefined) return
  const root = await mesh.start({ name: 'root', role: 'root,worker,store', args: QUOTA })
  const desk = mesh.desk(root)
  const own = new Contents(ann, 'again')
  const [release, library] = [await own.path('release1'), await own.path('library')]
  await own.lines(desk, 'release1')
  await pin(desk, release, '--label', 'prod')
  const old = await servedBy(root, library)
  const rebuild = async (expected: RegExp): Promise<string | undefined> => {
    const [before] = await pins(desk)
    await printed(desk, 'drop', library)
    assert.equal((await own.submit(desk, 'library')).code, 0)
    await until('the renewed pin', async () =>
      (await pins(desk)).find(
        (now) => now.digest !== before?.digest && expected.test(now.problem ?? ''),
      ),
    )
    return servedBy(root, library)
  }

  const rebuilt = await rebuild(/^$/)
  assert.notEqual(rebuilt, old)
  await fill(desk)
  await copied(root, join(mesh.directory, 'prod'), release)
  assert.equal(await servedBy(root, library), rebuilt)

  await printed(desk, 'drop', release)
  assert.notEqual(await rebuild(/dropped the pinned content of \S+-release1;/), rebuilt)
})

test('nix: a slow pin undoes no later command for its label', async (t) => {
  await using mesh = await openMesh(t)
  using upstream = await openUpstream([])
  const root = await mesh.start(upstream.options)
  const desk = mesh.desk(root)
  const quick = await make('zstd', 1_000)
  assert.equal(await upload(root, quick), 201)
  const overtake = async (...command: string[]): Promise<string[]> => {
    const slow = await make('zstd', 200_000)
    const gate = Promise.withResolvers<void>()
    Object.assign(upstream.state, { objects: [slow], gate: gate.promise })
    const pinning = desk.mesh('pin', '--json', slow.info.path, '--label', 'prod')
    await until('the download', async () => upstream.downloadsOf(slow) > 0 || undefined)
    await printed(desk, ...command, '--label', 'prod')
    gate.resolve()
    assert.equal(problem(await pinning).code, 'MESH0604')
    return (await pins(desk)).flatMap(({ paths }) => paths)
  }
  assert.deepEqual(await overtake('pin', quick.info.path), [quick.info.path])
  assert.deepEqual(await overtake('unpin'), [])
})

test('nix: a pinned content wins although its pin exceeds the root', async (t) => {
  await using mesh = await openMesh(t)
  const ann = openNix(t, join(mesh.directory, 'ann'))
  if (ann === undefined) return
  const root = await mesh.start({ name: 'root', role: 'root', args: QUOTA })
  const parents = [root]
  const store = await mesh.start({ name: 's1', role: 'store,worker,client', parents })
  const desk = mesh.desk(store)
  await desk.untilReady('s1')
  const own = new Contents(ann, 'race')
  const other = new Contents(new Nix(join(mesh.directory, 'bob')), 'race')
  const waiting = own.lines(desk, 'left')
  await desk.untilRequest('the first', ({ name }) => name === 'race-left')
  const imported = (await other.build('random')).trimEnd()
  await other.lines(desk, 'right')
  const paths = [await own.path('random')]
  for (let count = 0; count < 4; count++) {
    const large = await make('none', 2_000_000)
    assert.equal(await upload(store, large), 201)
    paths.push(large.info.path)
  }
  await pin(mesh.desk(root), ...paths, '--label', 'system')
  await mesh.start({ name: 'w2', role: 'worker', parents, args: ['--feature', 'gate'] })
  assert.equal((await waiting)[1], imported)
})

test('guix: a pin joins uploads and the paths of an upstream, and needs room', async (t) => {
  await using mesh = await openMesh(t)
  const pathOf = (name: string): string => `/gnu/store/${encodeNix32(randomBytes(20))}-${name}`
  const libc = signedForGuix(await make('gzip', 200_000, pathOf('libc')))
  const library = await make('zstd', 200_000, pathOf('library'), [libc.info.path])
  const release = await make('zstd', 200_000, pathOf('release'), [library.info.path])
  const large = await make('zstd', 2_000_000, pathOf('large'))
  using upstream = await openUpstream([libc])
  const ofRoot = { ...upstream.options, role: 'root', listen: tcp(await freePort()) }
  const root = await mesh.start(ofRoot)
  const quota = ['--quota', '3MiB']
  const store = await mesh.start({ name: 's1', role: 'store', parents: [root], args: quota })
  const desk = mesh.desk(root)
  await untilStores(desk, 's1')
  for (const one of [library, release, large]) assert.equal(await upload(root, one), 201)
  const made = await pin(desk, release.info.path, '--label', 'system')
  assert.deepEqual([made.pathCount, made.stores], [3, ['s1']])
  const refused = problem(await desk.mesh('pin', '--json', large.info.path, '--label', 'system'))
  assert.match(refused.message, /^no store node has room for the closure:\n[^\n]*s1[^\n]*$/)
  assert.equal(refused.code, 'MESH0503')
  assert.match(
    (await desk.mesh('pin', release.info.path, '--label', 'system')).stderr,
    /^warning: only one store node/,
  )

  upstream.state.objects = []
  await root.stop()
  rmSync(join(root.directory, 'store'), { recursive: true })
  rmSync(join(root.directory, 'archives'), { recursive: true, force: true })
  const again = await mesh.start(ofRoot)
  await untilKept(mesh.desk(again), 's1')
  await fill(mesh.desk(store), 256 * 1024)
  for (const { info, nar } of [libc, library, release]) {
    const cache = `${again.file.http}/guix`
    const text = await (await fetch(`${cache}/${hashPartOfPath(info.path)}.narinfo`)).text()
    const url = [...text.matchAll(/^URL: (.*\.nar)$/gm)].at(-1)?.[1]
    assert(nar.equals(await (await fetch(`${cache}/${url}`)).bytes()), text)
  }
})

test(
  'nix: a pinned closure survives a fail-over and the replacement of both store nodes',
  { skip: lacks('etcd') },
  async (t) => {
    await using mesh = await openMesh(t)
    const ann = openNix(t, join(mesh.directory, 'ann'))
    if (ann === undefined) return
    await using etcd = await startEtcd(mesh.directory, { count: 1 })
    const roots = new SeveralRoots(mesh)
    const args = ['--etcd', etcd.urls.join(), '--etcd-lease', '6s']
    const first = await roots.start('r1', ...args)
    await roots.add('r2', ...args)
    const add = async (name: string, role: string): Promise<Daemon> => {
      await joinRoot(mesh, await roots.leader(), { name, role })
      return mesh.start({ name, args: QUOTA, isProcess: true })
    }
    const lose = async (node: Daemon): Promise<void> => {
      await node.kill()
      rmSync(node.directory, { recursive: true })
    }
    const [s1, s2] = [await add('s1', 'store'), await add('s2', 'store')]
    const worker = await add('w1', 'worker,client')
    await untilRoots(mesh.desk(worker), 'r1:leader', 'r2:standby')
    await untilStores(mesh.desk(first), 's1', 's2')
    const own = new Contents(ann, 'survivor')
    const [, built] = await own.lines(mesh.desk(worker), 'release1')
    const release = await own.path('release1')
    await pin(mesh.desk(first), release, '--label', 'prod')

    await lose(worker)
    await roots.kill('r1')
    rmSync(first.directory, { recursive: true })
    const desk = mesh.desk(await roots.leader())
    await untilKept(desk, 's1', 's2')
    await lose(s1)
    const s3 = await add('s3', 'store')
    await untilKept(desk, 's2', 's3')
    await lose(s2)
    await fill(mesh.desk(s3))
    assert.deepEqual(await copied(s3, join(mesh.directory, 'copy'), release), [built, built])

    // While no copy is online, a build gets its own library, and the mesh does not take that for the path.
    await s3.kill()
    const builder = mesh.desk(await add('w2', 'worker,client'))
    await builder.untilReady('w2')
    assert.notEqual((await own.lines(builder, 'release2'))[1], built)
    const back = await mesh.start({ name: 's3', args: QUOTA, isProcess: true })
    await untilKept(desk, 's3')
    assert.deepEqual(await copied(back, join(mesh.directory, 'later'), release), [built, built])
  },
)
