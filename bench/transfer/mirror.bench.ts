/**
 * Measures a mirror node beside nginx (`BENCH_CASES=nginx`), the latency that a dead mirror adds (`dead`), and the
 * origin's traffic when 16 readers pull through a mirror node (`readers`).
 */
import { randomBytes } from 'node:crypto'
import { mkdir, writeFile } from 'node:fs/promises'
import { createServer, type Server } from 'node:net'
import { once } from 'node:events'
import { join } from 'node:path'
import { openCluster, run, type Cluster } from '../../scripts/cluster.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import type { Entry } from '../../src/wire/core/tree.ts'
import { PROGRAMS } from '../../test/support/programs.ts'
import { fetchInto, metric } from '../support/daemon-api.ts'
import { findNginx, startNginx } from '../support/nginx.ts'
import { figure, isChosen, median, sized, timed } from '../subject.ts'
import type { Context, Figures, Subject } from '../subject.ts'
import { besideNginx } from './mirror-beside-nginx.ts'

const BLOBS = sized(24, 2)
const BLOB_BYTES = 20_000
const READERS = sized(16, 2)
const BIG_BYTES = sized(64 * 2 ** 20, 2 ** 20)

/** Writes a blob into a static mirror's directory. */
async function addBlob(directory: string): Promise<Entry> {
  const bytes = randomBytes(BLOB_BYTES)
  const digest = sha256(bytes)
  const place = join(directory, 'cas/sha256', digest.slice(0, 2))
  await mkdir(place, { recursive: true })
  await writeFile(join(place, digest), bytes)
  return { kind: 'file', digest, size: BLOB_BYTES, executable: false }
}

/** Starts a server that accepts connections and never responds. */
async function openBlackHole(): Promise<Server> {
  const server = createServer((socket) => socket.on('error', () => socket.destroy()))
  server.listen(0, '127.0.0.1')
  await once(server, 'listening')
  return server
}

function portOf(server: Server): number {
  const address = server.address()
  if (address === null || typeof address === 'string') throw new Error('a TCP server has a port')
  return address.port
}

/** Starts a node with these mirrors, and returns the milliseconds of each sequential fetch. */
async function latencies(
  cluster: Cluster,
  name: string,
  mirrors: readonly string[],
  entries: readonly Entry[],
): Promise<number[]> {
  const node = await cluster.start({
    name,
    role: 'root,store',
    args: mirrors.flatMap((url) => ['--mirror', url]),
  })
  const samples: number[] = []
  for (const entry of entries) samples.push(await timed(() => fetchInto(node, entry)))
  await node.stop()
  return samples
}

async function deadMirror(cluster: Cluster, program: string): Promise<Figures> {
  const directory = join(cluster.directory, 'static')
  const entries: Entry[] = []
  for (let at = 0; at < BLOBS; at++) entries.push(await addBlob(directory))
  await run('chmod', ['-R', 'a+rX', cluster.directory])
  const scratch = join(cluster.directory, 'nginx')
  await using nginx = await startNginx({ program, directory, scratch })
  const hole = await openBlackHole()
  const dead = `http://127.0.0.1:${portOf(hole)}`
  const good = await latencies(cluster, 'good', [nginx.url], entries)
  const both = await latencies(cluster, 'both', [dead, nginx.url], entries)
  hole.close()
  return {
    'first blob beside a dead mirror, added': figure((both[0] ?? 0) - (good[0] ?? 0), 'ms'),
    'the next ones, added (median)': figure(median(both.slice(1)) - median(good.slice(1)), 'ms'),
    'the next ones, added (worst)': figure(
      Math.max(...both.slice(1)) - median(good.slice(1)),
      'ms',
    ),
  }
}

/** Measures concurrent readers of an empty mirror node. */
async function pullThrough(cluster: Cluster): Promise<Figures> {
  const origin = await cluster.start({ name: 'origin', role: 'root,store' })
  const mirror = await cluster.start({
    name: 'mirror',
    role: 'mirror',
    args: ['--mirror', origin.file.http],
  })
  const path = join(cluster.directory, 'big')
  const bytes = randomBytes(BIG_BYTES)
  await writeFile(path, bytes)
  const put = await cluster.mesh(origin, ['put', path])
  if (put.code !== 0) throw new Error(`mesh put ended with ${put.code}: ${put.stderr}`)
  const before = await metric(origin, 'mesh_transfer_bytes_total', 'sent')
  const url = `${mirror.file.http}/cas/${sha256(bytes)}`
  const wallMs = await timed(() =>
    Promise.all(
      Array.from({ length: READERS }, async () => {
        const { stdout } = await run('/bin/sh', ['-euc', `curl -sf ${url} | sha256sum`])
        if (!stdout.startsWith(sha256(bytes))) throw new Error(`a reader got ${stdout}`)
      }),
    ),
  )
  const sent = (await metric(origin, 'mesh_transfer_bytes_total', 'sent')) - before
  return {
    [`${READERS} readers of a mirror node, sent by the origin`]: figure(
      sent / BIG_BYTES,
      'x the blob',
    ),
    [`${READERS} readers of a mirror node, all together`]: figure(
      (READERS * BIG_BYTES) / 2 ** 20 / (wallMs / 1000),
      'MiB/s',
    ),
  }
}

export const subject: Subject = {
  name: 'mirror',
  async run({ signal, log }: Context) {
    const program = await findNginx()
    if (program === undefined) throw new Error('the peer is missing: install nginx and wrk')
    await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
    return {
      ...(isChosen('nginx') && (await besideNginx(cluster, program, log))),
      ...(isChosen('dead') && (await deadMirror(cluster, program))),
      ...(isChosen('readers') && (await pullThrough(cluster))),
    }
  },
}
