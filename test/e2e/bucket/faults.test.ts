/** Builds go on while the bucket fails in any way, `mesh status` says why, and the bucket catches up afterwards. */
import assert from 'node:assert/strict'
import { writeFileSync } from 'node:fs'
import { test } from 'node:test'
import { collectBytes } from '../../../src/io/async/collect-bytes.ts'
import { lacks } from '../../support/needs.ts'
import { KEY, keyFileText, keysIn, startS3Server } from '../../support/s3-server.ts'
import { openMesh, submitted, until } from '../meshes.ts'
import { succeed, throwAway, untilLoaded, untilProblem, untilSaved } from './bucket-mesh.ts'

const FULL = '<Error><Code>XMinioStorageFull</Code><Message>No room.</Message></Error>'
const graphOf = (name: string): string => `mesh = 1
[derivation.${name}]
builder = "/bin/sh"
args = ["-c", "yes output-of-${name} | head -c 2000000 > $out"]
sealed = false
`

test(
  'bucket: faults delay no build, and lose nothing that a node still has',
  { skip: lacks('an S3 server') },
  async (t) => {
    await using server = await startS3Server()
    await using bucket = await server.createBucket('faults')
    await using mesh = await openMesh(t)
    const root = await mesh.start({ name: 'root', role: 'root' })
    const ofStore = {
      role: 'worker,store',
      parents: [root],
      isProcess: true,
      args: [...bucket.args, '--isolation', 'host'],
    }
    writeFileSync(bucket.keyFile, keyFileText({ ...KEY, secretAccessKey: 'wrong' }))
    let store = await mesh.start({ name: 'first', ...ofStore })
    const desk = mesh.desk(root)
    /** Returns the number of jobs that were built. */
    const build = async (name: string, at = desk): Promise<number> => {
      const ended = await at.mesh('submit', '--json', at.write('g.mesh.toml', graphOf(name)))
      assert.equal(ended.code, 0, ended.stdout + ended.stderr)
      assert.doesNotMatch(String((await desk.request())?.notices), /too few copies/)
      return submitted(ended).jobs.built
    }
    const untilOutputs = (count: number) =>
      untilSaved(desk, ({ usedBytes }) => usedBytes > count * 2_000_000)

    await t.test(
      'a wrong bucket access key is reported, and a corrected one needs no restart',
      async () => {
        await untilProblem(
          desk,
          /^first: MESH0511 s3:\/\/faults\/mesh at .* 403 SignatureDoesNotMatch/,
        )
        await build('refused', mesh.desk(store))
        writeFileSync(bucket.keyFile, keyFileText(KEY))
        await untilOutputs(1)
      },
    )

    await t.test('kill -9 during an upload that hangs leaves no object', async () => {
      const before = await keysIn(bucket.objects)
      let isHanging = false
      bucket.fault = ({ method }) => (isHanging ||= method === 'PUT')
      await build('killed', mesh.desk(store))
      await until('the upload', async () => isHanging || undefined)
      await build('slow', mesh.desk(store))
      await store.kill()
      assert.deepEqual(await keysIn(bucket.objects), before)
      await untilProblem(desk, /no store node with s3:\/\/faults\/mesh is connected/)
    })

    await t.test(
      'a node starts while the bucket is down, and saves once the bucket has space',
      async () => {
        bucket.fault = ({ socket }) => socket.destroy().destroyed
        store = await mesh.start({ name: 'first', ...ofStore })
        await untilProblem(mesh.desk(store), /MESH0510 .* is unavailable: GET failed/)
        await build('down', mesh.desk(store))
        bucket.fault = (request, response) => {
          if (request.method !== 'PUT') return false
          request.resume().once('end', () => response.writeHead(507).end(FULL))
          return true
        }
        await untilProblem(mesh.desk(store), /MESH0512 .* is full: PUT got 507 XMinioStorageFull/)
        bucket.fault = undefined
        await untilOutputs(4)
      },
    )

    await t.test('a damaged output is rebuilt and reported; the others are hits', async () => {
      await throwAway(store)
      for (const key of await keysIn(bucket.objects)) {
        const body = await bucket.objects.read(
          { key, offsetBytes: 0, lengthBytes: 2 ** 25 },
          t.signal,
        )
        const bytes = Buffer.from(await collectBytes(body ?? assert.fail(key), 2 ** 25))
        const at = bytes.indexOf('output-of-refused')
        if (at >= 0) await bucket.objects.put(key, [bytes.fill(0, at, at + 1)], t.signal)
      }
      store = await mesh.start({ name: 'second', ...ofStore })
      const atStore = mesh.desk(store)
      await untilLoaded(atStore)
      for (const name of ['killed', 'slow']) assert.equal(await build(name, atStore), 0)
      assert.equal(await build('refused', atStore), 1)
      assert.match(atStore.read('result/refused'), /^output-of-refused\n/)
      assert.match(await succeed(atStore, 'du'), /! second: MESH0513 .* has 1 damaged object/)
    })

    await t.test('a result stored only in an unresponsive bucket is rebuilt', async () => {
      const atStore = mesh.desk(store)
      bucket.fault = () => true
      assert.equal(await build('down', atStore), 1)
      assert.match(atStore.read('result/down'), /^output-of-down\n/)
    })
  },
)
