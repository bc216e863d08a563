/** Store nodes that share a bucket: different quotas, unpins, an archived object, and a fast turnover. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { releasedPrograms } from '../../compat/released.ts'
import { lacks } from '../../support/needs.ts'
import { keysIn, startS3Server } from '../../support/s3-server.ts'
import { send } from '../caches/cache-client.ts'
import { openMesh, submitted, until, type Daemon } from '../meshes.ts'
import { succeed, untilBucket, untilLoaded, untilProblem, untilSaved } from './bucket-mesh.ts'

const ARCHIVED = '<Error><Code>InvalidObjectState</Code></Error>'
const MIB = 2 ** 20
const graphOf = (name: string, sizeBytes: number): string => `mesh = 1
[derivation.${name}]
builder = "/bin/sh"
args = ["-c", ": ${name}; head -c ${sizeBytes} /dev/urandom > $out"]
sealed = false
`

test(
  'bucket: several store nodes can share one bucket',
  { skip: lacks('an S3 server') },
  async (t) => {
    await using server = await startS3Server()
    await using bucket = await server.createBucket('shared')
    await using mesh = await openMesh(t)
    const root = await mesh.start({ name: 'root', role: 'root' })
    const atRoot = mesh.desk(root)
    const start = async (name: string, quota: string, more = {}): Promise<Daemon> => {
      const args = [...bucket.args, '--bucket-quota', quota, '--isolation', 'host']
      const node = await mesh.start({ name, role: 'worker,store', parents: [root], args, ...more })
      await untilLoaded(mesh.desk(node))
      return node
    }
    const keys = async (folder: string): Promise<string[]> =>
      (await keysIn(bucket.objects)).filter((key) => key.startsWith(folder))
    const untilHolds = (count: number) =>
      until(`${count} holds`, async () => (await keys('holds')).length === count || undefined)
    let large = await start('large', '1G')
    const desk = mesh.desk(large)
    /** Waits for a new pack, and returns the number of cache hits. */
    const build = async (name: string, sizeBytes: number): Promise<number> => {
      const newest = (await keys('packs')).at(-1)
      const file = desk.write('g.mesh.toml', graphOf(name, sizeBytes))
      const { cached } = submitted(await desk.mesh('submit', '--json', file)).jobs
      await until(
        `a pack for ${name}`,
        async () => (await keys('packs')).at(-1) !== newest || undefined,
      )
      return cached
    }
    await build('first', 2 * MIB)
    await build('second', 2 * MIB)
    const pinned = await succeed(desk, 'put', desk.write('pinned', 'pinned text'))
    await succeed(desk, 'pin', pinned, '--label', 'release')
    await untilHolds(1)
    const packs = await keys('packs')
    bucket.fault = ({ url }, response) =>
      url?.endsWith(packs[0] ?? '') === true && response.writeHead(403).end(ARCHIVED).writableEnded
    const small = await start('small', '2M')
    const atSmall = mesh.desk(small)

    await t.test(
      'an object in archival storage is reported as unreadable, and the others are still read',
      async () => {
        await untilProblem(
          atRoot,
          /^small: MESH0513 .* not read 1 object .*: GET got 403 InvalidObjectState; check its/,
        )
        assert.match(await succeed(atSmall, 'pin'), /release/)
        const { body } = await send(`${root.file.http}/metrics`, {})
        assert.match(String(body), /^mesh_bucket_problems\{bucket="s3:\/\/shared\/mesh"\} [1-9]/m)
        bucket.fault = undefined
      },
    )

    await t.test(
      'an unpin reaches the node that created the pin, and does not remove a later pin',
      async () => {
        // Pin again, so that the pin's time differs from the hold's.
        await succeed(desk, 'pin', pinned, '--label', 'release')
        await succeed(desk, 'pin', await succeed(desk, 'put', desk.write('other', 'other text')))
        await untilHolds(2)
        await succeed(atSmall, 'unpin', pinned)
        await until(
          'the pin to go',
          async () => !/release/.test(await succeed(desk, 'pin')) || undefined,
        )
        assert.equal((await keys('holds')).length, 1)
        await succeed(desk, 'pin', pinned, '--label', 'again')
        await untilHolds(2)
      },
    )

    await t.test('a lower quota applies only once all nodes have it', async () => {
      await untilProblem(atRoot, /differ in .* the quota is 1 GiB/)
      assert.deepEqual((await keys('packs')).slice(0, packs.length), packs)
      await Promise.all([small.stop(), large.stop()])
      large = await start('large', '2M')
      await untilBucket(desk, 'the collection', ({ usedBytes }) => usedBytes < MIB)
    })

    await t.test('a cache hit refreshes a result that is about to be evicted', async () => {
      await build('hot', 10_000)
      for (const name of ['third', 'fourth']) await build(name, 0.8 * 1_000_000)
      await untilSaved(atRoot, ({ usedBytes }) => usedBytes > 1_600_000)
      assert.equal(await build('hot', 10_000), 1)
    })

    await t.test(
      'a node of an older release can read a bucket that contains tombstones',
      async () => {
        const released = await start('released', '2M', {
          programs: await releasedPrograms(),
        })
        assert.match(await succeed(mesh.desk(released), 'pin'), /again/)
      },
    )
  },
)
