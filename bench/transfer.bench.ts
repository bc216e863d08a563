/**
 * One blob of 256 MiB from a node to another, over HTTP, HTTPS and libp2p: found, sent, checked and stored.
 * Beside it, where nginx is installed: `curl | sha256sum` of the same file, which finds and stores nothing.
 *
 * All take turns, so that what else the machine does meets all of them.
 */
import { randomBytes } from 'node:crypto'
import { chmod, open } from 'node:fs/promises'
import { networkInterfaces } from 'node:os'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import {
  openCluster,
  run,
  type Cluster,
  type Daemon,
  type DaemonOptions,
} from '../scripts/cluster.ts'
import { parseCid, type BlobRef } from '../src/wire/digest.ts'
import { fetchInto } from './daemon-api.ts'
import { findNginx, startNginx } from './nginx.ts'
import {
  compared,
  figure,
  median,
  timed,
  type Context,
  type Figures,
  type Subject,
} from './subject.ts'

const BLOB_MIB = 256
const ROUNDS = 5
/** What a node does with a new blob in the background is over by then. */
const SETTLED_MS = 1_500

/** How the nodes that have blobs are started, by the way that leads to them alone. */
function ways({ log }: Context): Map<string, Partial<DaemonOptions>> {
  const found = new Map<string, Partial<DaemonOptions>>([['HTTP', { listen: 'none' }]])
  // A node at another address than loopback is read over TLS, also from this machine.
  const address = Object.values(networkInterfaces())
    .flatMap((list) => list ?? [])
    .find(({ internal, family }) => !internal && family === 'IPv4')?.address
  if (address === undefined) log('this machine has no address but loopback: nothing goes over TLS')
  else found.set('HTTPS', { listen: 'none', args: ['--http', `${address}:0`, '--allow', 'any'] })
  return found.set('libp2p', { args: ['--http', 'none'] })
}

async function writeRandom(path: string): Promise<void> {
  await using file = await open(path, 'w')
  for (let at = 0; at < BLOB_MIB; at++) await file.write(randomBytes(2 ** 20))
}

async function put(cluster: Cluster, origin: Daemon, path: string): Promise<BlobRef> {
  const { code, stdout, stderr } = await cluster.mesh(origin, ['put', path])
  const digest = parseCid(stdout.trim())?.digest
  if (digest === undefined) throw new Error(`mesh put ended with ${code}: ${stderr}`)
  await delay(SETTLED_MS)
  return { digest, size: BLOB_MIB * 2 ** 20 }
}

export const subject: Subject = {
  name: 'transfer',
  async run(context) {
    const { signal, log } = context
    await using cluster = await openCluster('mesh-bench', { signal })
    const { directory } = cluster
    await chmod(directory, 0o755)
    const program = await findNginx()
    if (program === undefined) log('nginx is not installed: no figures of a peer')
    await using nginx =
      program === undefined
        ? undefined
        : await startNginx({ program, directory, scratch: join(directory, 'nginx') })
    const root = await cluster.start({ name: 'root', role: 'root' })
    const parents = [root]
    const reader = await cluster.start({ name: 'reader', role: 'client', parents })
    const origins = new Map<string, Daemon>()
    for (const [way, how] of ways(context))
      origins.set(
        way,
        await cluster.start({ ...how, name: `origin-${way}`, role: 'store', parents }),
      )

    const rates = new Map<string, number[]>()
    const note = (what: string, wallMs: number): void => {
      const rate = BLOB_MIB / (wallMs / 1000)
      rates.set(what, [...(rates.get(what) ?? []), rate])
      log(`${what} ${rate.toFixed()} MiB/s`)
    }
    const path = join(directory, 'blob')
    for (let round = 0; round < ROUNDS; round++)
      for (const [way, origin] of origins) {
        await writeRandom(path)
        const ref = await put(cluster, origin, path)
        if (nginx !== undefined) {
          const fetchBlob = `curl -sf ${nginx.url}/blob | sha256sum`
          note('nginx and curl', await timed(() => run('/bin/sh', ['-euc', fetchBlob], {}, signal)))
        }
        const entry = { kind: 'file', ...ref, executable: false } as const
        note(way, await timed(() => fetchInto(reader, entry)))
      }

    const peer = rates.get('nginx and curl')
    const figures: Record<string, Figures[string]> = {}
    for (const way of origins.keys()) {
      const rate = median(rates.get(way) ?? [])
      figures[`over ${way}`] =
        peer === undefined
          ? figure(rate, 'MiB/s', 'nginx is not installed')
          : compared(rate, 'MiB/s', median(peer))
    }
    return figures
  },
}
