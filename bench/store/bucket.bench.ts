/**
 * The requests that MinIO gets for an output of 10,000 files of 4 KiB: to save it, and to download it after its worker
 * and its store node were thrown away. A proxy counts them, listings included. Needs scripts/s3-server.sh.
 */
import { rm } from 'node:fs/promises'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { lastJson, openCluster, until, type Cluster, type Daemon } from '../../scripts/cluster.ts'
import * as z from 'zod'
import { Storage } from '../../src/wire/blobs/storage.ts'
import type { BucketState } from '../../src/wire/blobs/bucket.ts'
import { installCommand, lacks } from '../../test/support/needs.ts'
import { isPresigned, startS3Server } from '../../test/support/s3-server.ts'
import { PROGRAMS } from '../../test/support/programs.ts'
import { figure, sized, timed, type Context, type Figure, type Subject } from '../subject.ts'

const FILES = sized(10_000, 100)
const FILE_BYTES = 4096
const DIRECTORIES = sized(100, 2)
const GRAPH = `mesh = 1
[derivation.files]
builder = "/bin/sh"
args = ["-c", "for d in $(seq ${DIRECTORIES}); do mkdir -p $out/$d; head -c ${(FILES / DIRECTORIES) * FILE_BYTES} /dev/urandom | split -b ${FILE_BYTES} - $out/$d/; done"]
sealed = false
`
const Submitted = z.object({
  outputs: z.object({ files: z.object({ out: z.object({ cid: z.string() }) }) }),
})

async function mesh(
  cluster: Cluster,
  at: Daemon,
  ...args: readonly string[]
): ReturnType<Cluster['mesh']> {
  const ended = await cluster.mesh(at, args)
  if (ended.code !== 0) throw new Error(`mesh ${args[0]} ended with ${ended.code}: ${ended.stderr}`)
  return ended
}

function untilBucket(
  cluster: Cluster,
  at: Daemon,
  is: (state: BucketState) => boolean,
): Promise<unknown> {
  return until('the bucket', async () => {
    const { bucket } = Storage.parse(JSON.parse((await mesh(cluster, at, 'du', '--json')).stdout))
    return bucket !== undefined && is(bucket) ? true : undefined
  })
}

export const subject: Subject = {
  name: 'bucket',
  async run({ signal }: Context) {
    const lacking = lacks('an S3 server')
    if (lacking !== false) throw new Error(`${lacking}; run ${installCommand([lacking])}`)
    await using server = await startS3Server()
    await using bucket = await server.createBucket('bench')
    await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
    const counted = async (work: () => Promise<unknown>): Promise<Figure> => {
      bucket.front.requests.length = 0
      await work()
      return figure(bucket.front.requests.length, 'requests')
    }
    const root = await cluster.start({ name: 'root', role: 'root' })
    const start = (name: string, role: string, args: readonly string[] = []): Promise<Daemon> =>
      cluster.start({ name, role, parents: [root], args })
    const first = await start('first', 'store', bucket.args)
    const worker = await start('worker', 'worker', ['--isolation', 'host'])
    const graph = join(cluster.directory, 'files.mesh.toml')
    writeFileSync(graph, GRAPH)
    let cid = ''
    const saving = await counted(async () => {
      const built = await mesh(
        cluster,
        worker,
        'submit',
        '--json',
        '-o',
        join(cluster.directory, 'result'),
        graph,
      )
      cid = Submitted.parse(lastJson(built)).outputs.files.out.cid
      await untilBucket(
        cluster,
        first,
        ({ usedBytes, waiting }) => usedBytes > FILES * FILE_BYTES && waiting === 0,
      )
    })
    for (const daemon of [first, worker]) {
      await daemon.kill()
      await rm(daemon.directory, { recursive: true })
    }
    const loading = await counted(async () =>
      untilBucket(cluster, await start('second', 'store', bucket.args), ({ isLoaded }) => isLoaded),
    )
    const download = async (name: string): Promise<readonly [requests: Figure, rate: Figure]> => {
      const client = await start(name, 'client')
      let wallMs = 0
      const requests = await counted(async () => {
        wallMs = await timed(() =>
          mesh(cluster, client, 'get', cid, '-o', join(cluster.directory, `${name}.out`)),
        )
      })
      await client.stop()
      return [requests, figure(FILES / (wallMs / 1000), 'files/s')]
    }
    const [direct, directRate] = await download('direct')
    if (!bucket.front.requests.some(isPresigned)) throw new Error('no presigned URL was used')
    bucket.fault = (request) => isPresigned(request) && request.socket.destroy().destroyed
    const [through, throughRate] = await download('walled')
    return {
      'saving 10,000 files': saving,
      'a new store node reads the index': loading,
      'reading them by presigned URLs': direct,
      'reading them through the store node': through,
      'mesh get by presigned URLs': directRate,
      'mesh get through the store node': throughRate,
    }
  },
}
