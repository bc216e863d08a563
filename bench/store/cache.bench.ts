/**
 * Compares a named cache with nginx and WebDAV, each as one process over plain HTTP. Only mesh's clients send a token.
 * The million entries have distinct keys but share values; `restart-store` covers a million blobs.
 * `BENCH_CASES=hits` measures only the small hits.
 */
import { randomBytes } from 'node:crypto'
import { cp, mkdir, readFile, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { pino } from 'pino'
import { openCluster, run, type Cluster, type Daemon } from '../../scripts/cluster.ts'
import { systemClock } from '../../src/base/clock.ts'
import { openEntryTable } from '../../src/store/caches/entry-table.ts'
import { SIGNED_CATALOG_FORMAT } from '../../src/wire/caches/cache-catalog.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { verifySignedObject } from '../../src/wire/core/signed-object.ts'
import { CacheClient, makeToken, order } from '../../test/e2e/caches/cache-client.ts'
import { PROGRAMS } from '../../test/support/programs.ts'
import { make, NO_FARM } from '../compile/compile-farms.ts'
import { findNginx, startNginx } from '../support/nginx.ts'
import { residentBytes } from '../support/processes.ts'
import {
  compared,
  figure,
  isChosen,
  IS_SMALLEST,
  pairedMedianOf,
  sized,
  timed,
} from '../subject.ts'
import type { Context, Figure, Figures, Subject } from '../subject.ts'

const MIB = 1024 ** 2
const ROUNDS = sized(3, 1)
const SMALL = { count: sized(10_000, 10), sizeBytes: 20_000 }
/** A number of values that fits in a node's in-memory cache. */
const HOT_COUNT = sized(1_000, 5)
const LARGE_BYTES = 256 * MIB
const MANY = 1_000_000
const NODE = { name: 'root', role: 'root,store', args: ['--endpoint'] }

interface Server {
  readonly origin: string
  readonly token: string
}
type Servers = Readonly<Record<'mesh' | 'nginx', Server>>

async function printed(program: string, args: readonly string[]): Promise<string> {
  const { code, stdout, stderr } = await run(program, args)
  if (code !== 0) throw new Error(`${program} ended with ${code}: ${stderr}`)
  return stdout
}

/** Measures both servers alternately, so that machine noise affects them equally. */
async function beside(
  { mesh, nginx }: Servers,
  unit: string,
  measure: (server: Server) => Promise<number>,
): Promise<Figure> {
  const rounds: Figure[] = []
  while (rounds.length < ROUNDS) {
    const early = rounds.length % 2 === 1 ? await measure(nginx) : undefined
    rounds.push(compared(await measure(mesh), unit, early ?? (await measure(nginx))))
  }
  return pairedMedianOf(rounds)
}

/** Measures the request rate for random keys, using wrk. */
async function hitsPerSecond(
  { origin, token }: Server,
  keyCount: number,
  directory: string,
): Promise<number> {
  const script = join(directory, 'keys.lua')
  await writeFile(
    script,
    `request = function() return wrk.format(nil, "/cache/main/k" .. math.random(0, ${keyCount - 1})) end`,
  )
  const text = await printed('wrk', [
    '-t1',
    '-c64',
    sized('-d5s', '-d1s'),
    '-s',
    script,
    '-H',
    `authorization: Bearer ${token}`,
    origin,
  ])
  if (text.includes('Non-2xx')) throw new Error(`not all requests were hits:\n${text}`)
  return Number(/Requests\/sec:\s*([\d.]+)/.exec(text)?.[1])
}

async function transfers(servers: Servers, directory: string): Promise<Figures> {
  const file = join(directory, 'large')
  const mibPerSecond = async (
    { origin, token }: Server,
    ...args: readonly string[]
  ): Promise<number> => {
    const header = ['-H', `authorization: Bearer ${token}`]
    const curl = ['-fsS', '-o', '/dev/null', ...header, ...args, `${origin}/cache/main/large`]
    return LARGE_BYTES / MIB / ((await timed(() => printed('curl', curl))) / 1000)
  }
  return {
    'large value, upload': await beside(servers, 'MiB/s', async (server) => {
      await writeFile(file, randomBytes(LARGE_BYTES))
      return mibPerSecond(server, '-T', file)
    }),
    'large value, download': await beside(servers, 'MiB/s', (server) => mibPerSecond(server)),
  }
}

/** Each build has an empty local cache. */
async function redisRebuilds(
  servers: Servers,
  directory: string,
  { signal, log }: Context,
): Promise<Figure> {
  await printed(join(import.meta.dirname, '../redis/fetch.sh'), [directory])
  const [work, local] = [join(directory, 'work'), join(directory, 'ccache')]
  const build = async (...remotes: readonly Server[]): Promise<number> => {
    for (const path of [work, local]) await rm(path, { recursive: true, force: true })
    await cp(join(directory, 'redis'), work, { recursive: true, preserveTimestamps: true })
    const storage = remotes.map(
      ({ origin, token }) => `${origin}/cache/main/|bearer-token=${token}`,
    )
    const env = { CCACHE_DIR: local, CCACHE_REMOTE_STORAGE: storage.join(' ') }
    const args = ['MALLOC=libc', 'OPT=-O2', 'CC=ccache cc', 'SOURCE_DATE_EPOCH=1']
    const ms = await timed(() => make({ ...NO_FARM, env }, work, args, signal))
    const { stdout } = await run('ccache', ['--print-stats'], { env })
    log(
      `redis: ${Math.round(ms)} ms, ${stdout.match(/^(?:cache_miss|remote_storage_hit)\s\d+/gm)?.join(', ')}`,
    )
    return ms / 1000
  }
  await build(servers.mesh, servers.nginx)
  return beside(servers, 's', build)
}

/** Writes the entries into the index of the stopped node. */
async function fillIndex({ directory }: Daemon, values: readonly Buffer[]): Promise<void> {
  const { caches, version } = verifySignedObject(
    SIGNED_CATALOG_FORMAT,
    await readFile(join(directory, 'caches/catalog')),
  )
  const known = new Map(caches.map((cache) => [cache.id, cache]))
  const [cache = ''] = known.keys()
  const deps = { clock: systemClock(), log: pino({ level: 'silent' }) }
  await using table = await openEntryTable(deps, { directory: join(directory, 'caches/index') })
  const blobs = values.map((value) => ({ digest: sha256(value), size: value.byteLength }))
  for (let from = 0; from < MANY; from += blobs.length) {
    const times = { writtenAtWallMs: Date.now(), usedAtWallMs: Date.now() }
    const entries = blobs.map((blob, at) => ({
      cache,
      key: sha256(`k${from + at}`),
      blob,
      writer: 'token:ci',
      version,
      ...times,
    }))
    await table.merge(entries, known)
  }
  await table.setMark('copied', table.head)
}

/** Measures the time from process start to the first hit, and the memory after random hits. */
async function restart(
  cluster: Cluster,
  token: string,
  keyCount: number,
): Promise<{ ms: number; mib: number; hits: number }> {
  const startedMs = performance.now()
  const node = await cluster.start(NODE)
  const origin = node.file.http ?? ''
  await new CacheClient(origin, { token }).untilHit(`k${keyCount - 1}`)
  const ms = performance.now() - startedMs
  const hits = await hitsPerSecond({ origin, token }, keyCount, cluster.directory)
  const mib = residentBytes(node.pid) / MIB
  await node.stop()
  return { ms, mib, hits }
}

export const subject: Subject = {
  name: 'cache',
  async run(context) {
    const { signal, log } = context
    const program = await findNginx()
    if (program === undefined) throw new Error('the peer is missing: install nginx, wrk and ccache')
    await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
    const { directory } = cluster
    await mkdir(join(directory, 'dav'))
    await using nginx = await startNginx({
      program,
      directory: join(directory, 'dav'),
      scratch: join(directory, 'nginx'),
      isWritable: true,
    })
    const node = await cluster.start(NODE)
    await order(node, 'caches/main', { quotaBytes: 2 ** 40 })
    const { text: token } = await makeToken(node, { name: 'ci', mayWrite: true })
    const servers = {
      mesh: { origin: node.file.http ?? '', token },
      nginx: { origin: nginx.url, token },
    }
    const values = Array.from({ length: SMALL.count }, () => randomBytes(SMALL.sizeBytes))
    for (const { origin } of Object.values(servers))
      for (const [at, value] of values.entries())
        await new CacheClient(origin, { token }).put(`k${at}`, value)
    const hits = {
      'hits of 20 kB': await beside(servers, '/s', (server) =>
        hitsPerSecond(server, SMALL.count, directory),
      ),
      'hits of 20 kB, all for 1,000 values': await beside(servers, '/s', (server) =>
        hitsPerSecond(server, HOT_COUNT, directory),
      ),
    }
    if (IS_SMALLEST || !isChosen('all')) return hits
    const figures = {
      ...hits,
      ...(await transfers(servers, directory)),
      'redis by ccache': await redisRebuilds(servers, directory, context),
    }
    await node.stop()
    const few = await restart(cluster, token, SMALL.count)
    log(`writing ${MANY} entries`)
    await fillIndex(node, values)
    const many = await restart(cluster, token, MANY)
    return {
      ...figures,
      'a million entries: first hit (peer: 10,000)': compared(many.ms, 'ms', few.ms),
      'a million entries: hits (peer: 10,000)': compared(many.hits, '/s', few.hits),
      'a million entries: more memory': figure(many.mib - few.mib, 'MiB'),
    }
  },
}
