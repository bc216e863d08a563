/**
 * The action cache of a node that is root and keeper, with 10,000 and with a million results. Several members look up random
 * results over libp2p, since one member gets only a share of a node's time. The reader's verification is measured apart.
 */
import { randomBytes, randomInt } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { pino } from 'pino'
import { openCluster, run, type Cluster, type Daemon } from '../../scripts/cluster.ts'
import { systemClock } from '../../src/base/clock.ts'
import { systemRandom } from '../../src/base/random.ts'
import { openCacheIndex } from '../../src/node/caches/cache-index.ts'
import { CacheLink } from '../../src/node/caches/cache-link.ts'
import { openIdentity } from '../../src/node/process/identity.ts'
import { builtInCachesOf } from '../../src/store/caches/built-in.ts'
import type { CachedResult } from '../../src/store/results/action-cache.ts'
import { CACHE_FRAME_BYTES_MAX, EntriesResponse } from '../../src/wire/caches/cache-messages.ts'
import { sha256, type Digest } from '../../src/wire/core/digest.ts'
import { signResult, type ActionResult } from '../../src/wire/jobs/result.ts'
import { signerOfSeed } from '../../src/wire/core/signature.ts'
import { CACHE_PROTOCOL } from '../../src/wire/work/work-messages.ts'
import { PROGRAMS } from '../../test/support/programs.ts'
import { hostOf, joined } from '../node/member-host.ts'
import { compared, figure, sized, timed, type Subject } from '../subject.ts'

const [FEW, MANY] = [sized(10_000, 500), sized(1_000_000, 1_000)]
const BATCH = 500
const READERS = sized(8, 1)
const LOOKUPS = sized(100_000, 500)
const NODE = { name: 'root', role: 'root,store' }
const BUILDER = signerOfSeed(randomBytes(32))
const clock = systemClock()

const jobOf = (at: number): Digest => sha256(`job ${at}`)

function resultOf(at: number): CachedResult {
  const result: ActionResult = {
    v: 1,
    action: sha256(`${at}`),
    jobKey: jobOf(at),
    attempt: 'a-abcdefghabcdefgh',
    exitCode: 0,
    // A keeper would look for outputs that are blobs.
    outputs: { out: { kind: 'symlink', target: sha256(`output ${at}`) } },
    log: { digest: sha256(''), size: 0 },
    usage: { wallMs: 900, cpuMs: 850, maxRssBytes: 90e6 },
    userland: null,
    builder: { peerId: BUILDER.peerId, name: 'w1', system: 'x86_64-linux', isolation: 'image' },
    endedAtWallMs: Date.now(),
  }
  return { result, signed: signResult(result, BUILDER) }
}

/** Writes into the stopped node. The results are an hour old, so each first hit records a use. Returns verified hits a second. */
async function fill({ directory }: Daemon, from: number, to: number): Promise<number> {
  const { signer } = await openIdentity({ random: systemRandom() }, { directory })
  const earlier = { ...clock, wallMs: () => Date.now() - 3600_000 }
  await using index = await openCacheIndex(
    { clock: earlier, log: pino({ level: 'silent' }), signer },
    { data: directory },
  )
  for (let first = from; first < to; first += BATCH)
    await index.actions.keep(Array.from({ length: BATCH }, (_, at) => resultOf(first + at)))
  const jobs = Array.from({ length: FEW }, (_, at) => jobOf(at))
  return (FEW * 1000) / (await timed(() => index.actions.resultsOf(jobs)))
}

async function lookupsPerSecond(
  { file }: Daemon,
  count: number,
  signal: AbortSignal,
): Promise<number> {
  await using stack = new AsyncDisposableStack()
  const links = await Array.fromAsync({ length: READERS }, async (_, at) => {
    const create = ['token', 'create', '-q', '--role', 'store', '--socket', file.socket]
    const token = (await run(join(PROGRAMS, 'mesh'), create)).stdout.trim()
    const host = stack.use(await hostOf(await joined(token, `m${count}-${at}`, signal), []))
    const options = { frameBytesMax: CACHE_FRAME_BYTES_MAX, signal }
    return new CacheLink(
      clock,
      await host.open({ addresses: file.listen }, CACHE_PROTOCOL, options),
      'keeper',
    )
  })
  const cache = builtInCachesOf(file.peerId).results.id
  const read = async (link: CacheLink): Promise<void> => {
    for (let done = 0; done < LOOKUPS / READERS; done += BATCH) {
      const groups = Array.from({ length: BATCH }, () => jobOf(randomInt(count)))
      const { entries } = await link.call(
        { method: 'entries', cache, groups },
        EntriesResponse,
        60_000,
      )
      if (entries.length !== BATCH)
        throw new Error(`${entries.length} of ${BATCH} lookups were hits`)
    }
  }
  return (LOOKUPS * 1000) / (await timed(() => Promise.all(links.map(read))))
}

async function measure(
  cluster: Cluster,
  count: number,
  signal: AbortSignal,
): Promise<Record<'ms' | 'rate' | 'mib' | 'mappedMib', number>> {
  const startedMs = performance.now()
  const node = await cluster.start(NODE)
  const { status } = await fetch(`${node.file.http}/ac/${sha256(`${count - 1}`)}`)
  if (status !== 200) throw new Error(`the first lookup was answered with ${status}`)
  const ms = performance.now() - startedMs
  const rate = await lookupsPerSecond(node, count, signal)
  const memory = readFileSync(`/proc/${node.pid}/status`, 'utf8')
  const mibOf = (kind: string): number =>
    Number(new RegExp(`Rss${kind}:\\s+(\\d+)`).exec(memory)?.[1]) / 1024
  await node.stop()
  return { ms, rate, mib: mibOf('Anon'), mappedMib: mibOf('File') }
}

export const subject: Subject = {
  name: 'results',
  async run({ signal, log }) {
    await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
    const node = await cluster.start(NODE)
    await node.stop()
    await fill(node, 0, FEW)
    const few = await measure(cluster, FEW, signal)
    log(`${JSON.stringify(few)}; writing ${MANY} results`)
    const verified = await fill(node, FEW, MANY)
    const many = await measure(cluster, MANY, signal)
    return {
      'lookups in 10,000': figure(few.rate, '/s'),
      'lookups in a million': figure(many.rate, '/s'),
      'verified hits': figure(verified, '/s'),
      'first hit': compared(many.ms, 'ms', few.ms),
      'more memory': figure(many.mib - few.mib, 'MiB'),
      'more mapped files': figure(many.mappedMib - few.mappedMib, 'MiB'),
    }
  },
}
