/** A single node with a bucket: results from before the bucket are saved, and outlive the node's store. */
import assert from 'node:assert/strict'
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { lacks } from '../../support/needs.ts'
import { startS3Server } from '../../support/s3-server.ts'
import { openMesh, submitted, type Daemon } from '../meshes.ts'
import { untilLoaded, untilSaved } from './bucket-mesh.ts'

const GRAPH = `mesh = 1
[derivation.random]
builder = "/bin/sh"
args = ["-c", "head -c 3000 /dev/urandom | od > $out"]
sealed = false
`

test(
  'bucket: earlier results are saved to a new bucket and survive the loss of the store',
  { skip: lacks('an S3 server') },
  async (t) => {
    await using server = await startS3Server()
    await using bucket = await server.createBucket('single')
    await using mesh = await openMesh(t)
    const start = (...args: readonly string[]): Promise<Daemon> =>
      mesh.start({
        name: 'root',
        role: 'root,worker,store',
        args: ['--isolation', 'host', ...args],
      })
    const build = async (node: Daemon): Promise<readonly [built: number, text: string]> => {
      const desk = mesh.desk(node)
      const ended = await desk.mesh('submit', '--json', desk.write('g.mesh.toml', GRAPH))
      return [submitted(ended).jobs.built, desk.read('result/random')]
    }
    let root = await start()
    const [, text] = await build(root)
    await root.stop()
    root = await start(...bucket.args)
    await untilSaved(mesh.desk(root), ({ usedBytes }) => usedBytes > text.length)
    await root.stop()
    rmSync(join(root.directory, 'store'), { recursive: true })
    root = await start(...bucket.args)
    await untilLoaded(mesh.desk(root))
    assert.deepEqual(await build(root), [0, text])

    const worker = { name: 'w', role: 'worker', parents: [root], args: bucket.args }
    await assert.rejects(mesh.start(worker), /--bucket needs the role store/)
  },
)
