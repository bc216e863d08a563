/** Tests the archives that the binary cache keeps: its own, and those that pass through from an upstream. */
import assert from 'node:assert/strict'
import { existsSync, readdirSync, readFileSync, rmSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { test } from 'node:test'
import { zstdCompressSync } from 'node:zlib'
import { unzstd } from '../../../src/formats/unzstd.ts'
import { collectBytes } from '../../../src/io/async/collect-bytes.ts'
import { nixHash, parseNarInfo, type NarInfo } from '../../../src/nix/caches/narinfo.ts'
import { hashPartOfPath } from '../../../src/nix/encoding/store-path.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { lacks } from '../../support/needs.ts'
import { blobPathAt, rot, rotAt } from '../../support/rot.ts'
import { xzWithDictionary } from '../../support/xz-dictionary.ts'
import { joinRoot } from '../join-root.ts'
import { freePort, openMesh, tcp, until, type Daemon } from '../meshes.ts'
import { fileOf, make, openUpstream, upload, type Made } from './archives.ts'
import { send } from '../caches/cache-client.ts'

const get = (node: Daemon, name: string, range?: string): Promise<Response> =>
  fetch(`${node.file.http}/nix/${name}`, { headers: range === undefined ? {} : { range } })

async function infoAt(node: Daemon, { info }: Made): Promise<NarInfo | undefined> {
  return parseNarInfo(await (await get(node, `${hashPartOfPath(info.path)}.narinfo`)).text())
}

const urlAt = async (node: Daemon, made: Made): Promise<string> =>
  (await infoAt(node, made))?.url ?? assert.fail('no narinfo')

/** Returns the sha256 of the body, or the status of a miss, or `cut` if the body breaks off. */
async function outcomeOf(responding: Response | Promise<Response>): Promise<string | number> {
  const response = await responding
  const body = await response.bytes().then(sha256, () => 'cut')
  return response.ok ? body : response.status
}

const plainUrlOf = ({ info }: Made): string =>
  `nar/${hashPartOfPath(info.path)}-${nixHash(info.nar)}.nar`

const has = (node: Daemon, bytes: Uint8Array | undefined): boolean =>
  existsSync(blobPathAt(node, bytes ?? assert.fail()))

test(
  'archives: those of an upstream pass through as they came, and are kept across restarts',
  { skip: lacks('xz') },
  async (t) => {
    await using mesh = await openMesh(t)
    const kinds = ['zstd', 'xz', 'gzip', 'none'] as const
    const all = await Promise.all(kinds.map((kind) => make(kind, 300_000)))
    using upstream = await openUpstream(all)
    const first = await mesh.start(upstream.options)
    const urls: string[] = []
    for (const made of all) {
      const info = (await infoAt(first, made)) ?? assert.fail()
      assert.deepEqual([info.compression, info.file], [made.info.compression, made.info.file])
      assert.equal(await outcomeOf(get(first, info.url)), sha256(made.archive))
      urls.push(info.url)
    }
    await first.stop()
    upstream[Symbol.dispose]()
    const node = await mesh.start(upstream.options)
    for (const [at, made] of all.entries()) {
      const { url, signatures } = (await infoAt(node, made)) ?? assert.fail()
      assert.deepEqual([url, signatures[0]], [urls[at], made.info.signatures[0]])
      assert.equal(await outcomeOf(get(node, url)), sha256(made.archive))
      assert.equal(
        await outcomeOf(get(node, url, 'bytes=999-')),
        sha256(made.archive.subarray(999)),
      )
      const stem = hashPartOfPath(made.info.path)
      const plain = plainUrlOf(made)
      assert.equal(await outcomeOf(get(node, plain, 'bytes=7-')), sha256(made.nar.subarray(7)))
      assert.deepEqual([upstream.downloadsOf(made), has(node, made.files[1])], [1, false])
      // A listing needs the files.
      assert.match(await (await get(node, `${stem}.ls`)).text(), /"file-1"/)
      assert(has(node, made.files[1]))
      assert.equal(await urlAt(node, made), url)
    }
  },
)

test('archives: one node with an upstream', async (t) => {
  await using mesh = await openMesh(t)
  using upstream = await openUpstream([])
  const node = await mesh.start(upstream.options)

  await t.test(
    'archives: a narinfo has the hash of its archive, also if the upstream gives none',
    async () => {
      const made = await make('zstd', 9_000)
      upstream.state.objects = [{ ...made, info: { ...made.info, file: undefined } }]
      for (const bytes of [made.nar, made.archive]) {
        const { url, file } = (await infoAt(node, made)) ?? assert.fail()
        assert.deepEqual([file, await outcomeOf(get(node, url))], [fileOf(bytes), sha256(bytes)])
      }
      assert.equal(upstream.downloadsOf(made), 1)
    },
  )

  await t.test(
    'archives: one for which xz needs 4 GiB is refused, from an upstream and in an upload',
    { skip: lacks('xz') },
    async () => {
      const makeWith = async (log2Bytes: number): Promise<Made> => {
        const made = await make('xz', 1_000)
        const archive = xzWithDictionary(made.nar, log2Bytes)
        const file = fileOf(archive)
        return {
          ...made,
          archive,
          info: { ...made.info, file, url: `nar/${nixHash(file)}.nar.xz` },
        }
      }
      const [usual, huge] = [await makeWith(26), await makeWith(32)]
      upstream.state.objects = [usual, huge]
      assert.equal(await outcomeOf(get(node, await urlAt(node, usual))), sha256(usual.archive))
      assert.equal(await outcomeOf(get(node, await urlAt(node, huge))), 404)
      assert(!has(node, huge.archive))

      assert.equal(await upload(node, await makeWith(26)), 201)
      const uploaded = await makeWith(32)
      assert.equal(await upload(node, uploaded), 500)
      assert.equal(await infoAt(node, uploaded), undefined)
    },
  )
})

test('archives: a condition applies only to the bytes that it names', async (t) => {
  await using mesh = await openMesh(t)
  const made = await make('none', 100)
  const node = await mesh.start({ name: 'one', role: 'root,store' })
  await upload(node, made)
  const ask = (headers = {}) => fetch(`${node.file.http}/nix/${plainUrlOf(made)}`, { headers })
  const etag = (await ask()).headers.get('etag')
  const range = 'bytes=5-'
  const conditions = [
    { 'if-none-match': etag },
    { range, 'if-range': etag },
    { range, 'if-range': '"old"' },
  ]
  const statuses = await Promise.all(conditions.map(async (one) => (await ask(one)).status))
  assert.deepEqual(statuses, [304, 206, 200])
})

test(
  "archives: an endpoint serves another's URL while the upstream is down",
  { skip: lacks('xz') },
  async (t) => {
    await using mesh = await openMesh(t)
    const made = await make('xz', 9_000)
    using upstream = await openUpstream([made])
    const { args } = upstream.options
    const root = await mesh.start({ ...upstream.options, listen: tcp(await freePort()) })
    const auth = `any:${(await mesh.desk(root).mesh('token', 'pass')).stdout.trim()}`
    const openEndpoint = async (name: string) => {
      await joinRoot(mesh, root, { name, role: 'store' })
      const { file } = await mesh.start({ name, args: [...args, '--endpoint'] })
      return async (path: string) => (await send(`${file.http}/nix/${path}`, { auth })).body
    }
    const [first, second] = [await openEndpoint('first'), await openEndpoint('second')]
    const stem = hashPartOfPath(made.info.path)
    const url = await until(
      'a narinfo',
      async () => parseNarInfo((await first(`${stem}.narinfo`)).toString())?.url,
    )
    assert.deepEqual(await first(url), made.archive)
    // The mesh has the path, as after a build that has used it.
    const { nar } = made.info
    const info = { ...made.info, compression: 'none', url: `nar/${nixHash(nar)}.nar`, file: nar }
    await upload(root, { ...made, info, archive: made.nar })
    upstream.state.objects = []
    await until('the other endpoint serves it', async () =>
      (await second(url)).equals(made.archive) ? true : undefined,
    )
  },
)

test('archives: readers share a download, and a crash in it leaves nothing', async (t) => {
  await using mesh = await openMesh(t)
  const [shared, killed] = [await make('zstd', 1_500_000), await make('zstd', 600_000)]
  using upstream = await openUpstream([shared, killed])
  const options = { ...upstream.options, isProcess: true }
  const node = await mesh.start(options)
  const gate = Promise.withResolvers<void>()
  upstream.state.gate = gate.promise
  const url = await urlAt(node, shared)
  // A response begins with its first bytes.
  const [leaving, ...staying] = await Promise.all([1, 2, 3].map(() => get(node, url)))
  assert.equal(leaving?.headers.get('accept-ranges'), null)
  await leaving?.body?.cancel()
  const resumed = get(node, url, 'bytes=5-')
  gate.resolve()
  for (const response of staying) assert.equal(await outcomeOf(response), sha256(shared.archive))
  assert.equal(await outcomeOf(resumed), sha256(shared.archive.subarray(5)))
  assert.equal(upstream.downloadsOf(shared), 1)

  upstream.state.gate = new Promise(() => undefined)
  const killedUrl = await urlAt(node, killed)
  const begun = await get(node, killedUrl)
  await node.kill()
  assert.equal(await outcomeOf(begun), 'cut')
  upstream.state.gate = Promise.resolve()
  const again = await mesh.start(options)
  assert.equal(await outcomeOf(get(again, killedUrl)), sha256(killed.archive))
  assert.equal(await outcomeOf(get(again, url)), sha256(shared.archive))
  assert.equal(upstream.downloadsOf(shared), 1)
})

test('archives: a wrong archive of an upstream is neither sent whole nor kept', async (t) => {
  await using mesh = await openMesh(t)
  const faults: Record<string, (made: Made) => Promise<Buffer> | Buffer> = {
    'another content': async ({ info, files }) =>
      (await make(info.compression === 'none' ? 'none' : 'zstd', (files[1]?.length ?? 0) / 2))
        .archive,
    'a lost end': ({ archive }) => archive.subarray(0, -2),
    'bytes after the end': ({ archive }) => Buffer.concat([archive, Buffer.from('garbage')]),
    'too much content': ({ nar }) => zstdCompressSync(Buffer.concat([nar, Buffer.alloc(1e7)])),
  }
  const cases: (readonly [string, Made])[] = []
  for (const [name, fault] of Object.entries(faults))
    for (const compression of ['zstd', 'gzip', 'none', 'zstd', 'gzip'] as const)
      for (const halfBytes of [1_000, 400_000]) {
        const made = await make(compression, halfBytes)
        made.archive = await fault(made)
        cases.push([`${name}, ${compression}, ${halfBytes}`, made])
      }
  using upstream = await openUpstream(cases.map(([, made]) => made))
  const node = await mesh.start(upstream.options)
  for (const [at, [name, made]] of cases.entries()) {
    // Guix asks for the uncompressed archive.
    const url = at % 10 < 6 ? await urlAt(node, made) : plainUrlOf(made)
    const outcome = await outcomeOf(get(node, url))
    assert(outcome === 404 || (outcome === 'cut' && made.archive.length > 100_000), name)
    await until(name, async () => ((await infoAt(node, made)) ? undefined : true))
    assert.deepEqual(
      [await outcomeOf(get(node, url)), await infoAt(node, made), has(node, made.archive)],
      [404, undefined, false],
      name,
    )
  }
  assert(!existsSync(join(node.directory, 'archives')))
})

test('archives: another upstream replaces a wrong archive', async (t) => {
  await using mesh = await openMesh(t)
  const made = await make('none', 1_000)
  using bad = await openUpstream([{ ...made, archive: (await make('none', 1_000)).archive }])
  using good = await openUpstream([made])
  const args = [...bad.options.args, '--upstream', good.origin]
  const node = await mesh.start({ ...bad.options, args })
  assert.equal(await outcomeOf(get(node, await urlAt(node, made))), sha256(made.nar))
})

test('archives: a kept archive that is damaged or evicted is downloaded again, or is a miss', async (t) => {
  await using mesh = await openMesh(t)
  const all = [await make('gzip', 1_000), await make('gzip', 1_500_000)]
  using upstream = await openUpstream(all)
  const first = await mesh.start(upstream.options)
  const urls = await Promise.all(all.map((made) => urlAt(first, made)))
  const outcomes = (node: Daemon) => Promise.all(urls.map((url) => outcomeOf(get(node, url))))
  const right = all.map(({ archive }) => sha256(archive))
  assert.deepEqual(await outcomes(first), right)
  for (const { archive } of all) rotAt(first, archive)
  assert.deepEqual(await outcomes(first), right)
  for (const { archive } of all) rmSync(blobPathAt(first, archive))
  assert.deepEqual(await outcomes(first), right)
  assert.deepEqual(all.map(upstream.downloadsOf), [3, 3])

  // The node would sign what a damaged record says.
  await first.stop()
  const records = join(first.directory, 'archives')
  for (const name of readdirSync(records)) {
    const path = join(records, name)
    rot(path, readFileSync(path, 'latin1').indexOf('NarSize: ') + 'NarSize: 1'.length)
  }
  const node = await mesh.start(upstream.options)
  for (const made of all) assert.deepEqual((await infoAt(node, made))?.nar, made.info.nar)
  assert.deepEqual(await outcomes(node), right)

  upstream.state.objects = []
  for (const { archive } of all) rot(blobPathAt(node, archive))
  assert.deepEqual(await outcomes(node), [404, 404])
})

test('archives: the node compresses an object once, and mends the archive and the files from each other', async (t) => {
  await using mesh = await openMesh(t)
  const options = { name: 'one', role: 'root,store' }
  const first = await mesh.start(options)
  const made = await make('gzip', 1_500_000)
  assert.equal(await upload(first, made), 201)
  const plain = plainUrlOf(made)
  assert.equal(await outcomeOf(get(first, plain)), sha256(made.nar))
  // The assembly finds no intact copy of this file, so nothing is kept, until the path is uploaded again.
  rotAt(first, made.files[0] ?? assert.fail())
  assert.equal(await outcomeOf(get(first, `${plain}.zst`)), 404)
  assert.equal(await upload(first, made), 201)

  const [packed = assert.fail(), ...others] = await Promise.all(
    [1, 2, 3].map(async () => Buffer.from(await (await get(first, `${plain}.zst`)).bytes())),
  )
  assert.deepEqual(others.map(sha256), [sha256(packed), sha256(packed)])
  const { ino } = statSync(blobPathAt(first, packed))
  await first.stop()
  const node = await mesh.start(options)
  const info = await infoAt(node, made)
  assert.deepEqual([info?.url, info?.file], [`${plain}.zst`, fileOf(packed)])
  assert.equal(await outcomeOf(get(node, `${plain}.zst`, 'bytes=9-')), sha256(packed.subarray(9)))
  assert.equal(await outcomeOf(get(node, plain)), sha256(made.nar))
  assert.equal(statSync(blobPathAt(node, packed)).ino, ino)

  rotAt(node, packed)
  assert.equal(await outcomeOf(get(node, `${plain}.zst`)), sha256(packed))
  const small = made.files[0] ?? assert.fail()
  rmSync(blobPathAt(node, small))
  assert.equal(await outcomeOf(fetch(`${node.file.http}/cas/${sha256(small)}`)), 404)
  await until('the file', async () => ((await infoAt(node, made)) && has(node, small)) || undefined)
})

test('archives: a store without room for an archive still sends it', async (t) => {
  await using mesh = await openMesh(t)
  const [large, wrong] = [await make('zstd', 5_000_000), await make('none', 2_500_000)]
  wrong.archive = (await make('none', 2_500_000)).archive
  using upstream = await openUpstream([large, wrong])
  const args = [...upstream.options.args, '--quota', '4MiB']
  const node = await mesh.start({ ...upstream.options, args })
  const url = await urlAt(node, large)
  for (const range of [undefined, 'bytes=5-'])
    assert.equal(await outcomeOf(get(node, url, range)), sha256(large.archive))
  assert.equal(await outcomeOf(get(node, plainUrlOf(large))), sha256(large.nar))
  assert(!has(node, large.archive))
  assert.equal(await outcomeOf(get(node, await urlAt(node, wrong))), 'cut')
  const own = await make('zstd', 1_000_000)
  assert.equal(await upload(node, own), 201)
  // An upload that can never fit evicts nothing. Its connection may close before the refusal is read.
  assert.notEqual(await upload(node, large).catch(() => 507), 201)
  const plain = plainUrlOf(own)
  const packed = await (await get(node, `${plain}.zst`)).bytes()
  assert.equal(sha256(await collectBytes(unzstd(Readable.from([packed])), 1e7)), sha256(own.nar))
})

test('archives: one that is large for the store, or of an unknown size, evicts no path', async (t) => {
  await using mesh = await openMesh(t)
  const unsized = await make('zstd', 9_000_000)
  using upstream = await openUpstream([{ ...unsized, info: { ...unsized.info, file: undefined } }])
  const small = await Promise.all([0, 1, 2, 3].map(() => make('none', 250_000)))
  const large = await make('none', 11_000_000)
  // An upload needs twice its size, so the quota comes afterwards, and evicts the uploaded file.
  const first = await mesh.start(upstream.options)
  for (const made of [large, ...small]) assert.equal(await upload(first, made), 201)
  await first.stop()
  const args = [...upstream.options.args, '--quota', '32MiB']
  const node = await mesh.start({ ...upstream.options, args })
  const packed = await (await get(node, `${plainUrlOf(large)}.zst`)).bytes()
  assert.equal(sha256(await collectBytes(unzstd(Readable.from([packed])), 1e8)), sha256(large.nar))
  assert.equal(await outcomeOf(get(node, plainUrlOf(unsized))), sha256(unsized.nar))
  for (const made of [...small, large])
    assert.equal(await outcomeOf(get(node, plainUrlOf(made))), sha256(made.nar))
})

test('archives: an uploaded path stays while it is downloaded', async (t) => {
  await using mesh = await openMesh(t)
  const node = await mesh.start({ name: 'root', role: 'root,store', args: ['--quota', '12MiB'] })
  const popular = await make('none', 1_000)
  assert.equal(await upload(node, popular), 201)
  for (let round = 0; round < 20; round++) {
    assert.equal(await upload(node, await make('none', 500_000)), 201)
    assert.equal(await outcomeOf(get(node, await urlAt(node, popular))), sha256(popular.nar))
  }
})

test('archives: a kept archive is the first content of its path, until that is dropped', async (t) => {
  await using mesh = await openMesh(t)
  const [kept, dropped] = [await make('zstd', 9_000), await make('zstd', 9_000)]
  using upstream = await openUpstream([kept, dropped])
  const root = await mesh.start(upstream.options)
  const [keptUrl, droppedUrl] = [await urlAt(root, kept), await urlAt(root, dropped)]
  assert.equal(await outcomeOf(get(root, keptUrl)), sha256(kept.archive))
  assert.equal(await outcomeOf(get(root, droppedUrl)), sha256(dropped.archive))
  const other = await mesh.start({ name: 'other', role: 'client', parents: [root] })
  const rival = await make('zstd', 9_000, kept.info.path)
  const status = await until('the link to the root', async () => {
    const answer = await upload(other, rival)
    return answer === 503 ? undefined : answer
  })
  assert.equal(status, 200)
  for (const node of [root, other]) assert.deepEqual((await infoAt(node, kept))?.nar, kept.info.nar)

  upstream.state.objects = []
  const { code, stderr } = await mesh.desk(root).mesh('drop', dropped.info.path)
  assert.equal(code, 0, stderr)
  assert.equal(await outcomeOf(get(root, droppedUrl)), 404)
  const next = await make('zstd', 9_000, dropped.info.path)
  assert.equal(await upload(root, next), 201)
  assert.deepEqual((await infoAt(root, next))?.nar, next.info.nar)
  assert.equal(await outcomeOf(get(root, droppedUrl)), 404)
})
