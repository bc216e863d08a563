/**
 * A root and a build machine with a million blobs each, compared with a pair that has 100,000: restarts until the first
 * job has ended, memory, and pauses during eviction. It needs root, for network namespaces, and 5 GiB of disk.
 *
 * `BENCH_STORES` names a directory that keeps the stores between runs, on the file system of the temporary directory.
 * `BENCH_PROGRAMS` names the `bin` of another version. The cases are `restart`, `check` (with `--long`) and `eviction`.
 */
import { randomUUID } from 'node:crypto'
import { existsSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { openCluster, until, type Cluster, type Daemon } from '../../scripts/cluster.ts'
import { openLan } from '../../scripts/lan.ts'
import { joinHost, startRoot, type HostOptions } from '../../scripts/printed-lines.ts'
import { NOT_HANDED_OVER_MESSAGE } from '../../src/views/node-check.ts'
import { Status } from '../../src/wire/api/api.ts'
import {
  compared,
  figure,
  isChosen,
  IS_SMALLEST,
  mediansOf,
  setting,
  sized,
  timed,
} from '../subject.ts'
import type { Context, Figure, Figures, Subject } from '../subject.ts'
import { PROGRAMS } from '../../test/support/programs.ts'
import { askDaemon } from '../support/daemon-api.ts'
import { ownCpuSeconds, peakResidentBytes } from '../support/processes.ts'
import { ensureStore } from './generated-store.ts'

const [SMALL, LARGE] = [sized(100_000, 100), sized(1_000_000, 200)]
const ROUNDS = setting('BENCH_ROUNDS', sized(3, 1))
/** Time for the announcements that follow a start. */
const SETTLE_MS = sized(20_000, 0)
/** Eviction has ended when the number of blobs has not changed for this long. */
const QUIET_MS = 5_000
const EVICTION_MS_MAX = 600_000
const MIB = 1024 ** 2
const PROBE = import.meta.resolve('../support/pause-probe.ts')

type Host = 'root' | 'node'
const RESTARTS = [
  ['restart of the node', 'node', 'SIGTERM'],
  ['restart of the root', 'root', 'SIGTERM'],
  ['kill -9 of the node', 'node', 'SIGKILL'],
  ['kill -9 of the root', 'root', 'SIGKILL'],
] as const

interface Pair extends Record<Host, Daemon> {
  readonly cluster: Cluster
  readonly hosts: Readonly<Record<Host, HostOptions>>
  readonly peakBytes: Record<Host, number>
  readonly storeBytes: number
}

async function openPair(
  cluster: Cluster,
  { count, within }: { readonly count: number; readonly within: Record<Host, readonly string[]> },
  signal: AbortSignal,
): Promise<Pair> {
  const stores = process.env['BENCH_STORES'] ?? join(cluster.directory, 'stores')
  const storeOf = (host: Host): string => resolve(stores, `${host}-${count}`)
  await ensureStore(storeOf('root'), { count, signal })
  const storeBytes = await ensureStore(storeOf('node'), { count, signal, source: storeOf('root') })
  const hostOf = (host: Host): HostOptions => {
    const name = `${host}-${count}`
    mkdirSync(join(cluster.directory, name), { mode: 0o700 })
    symlinkSync(storeOf(host), join(cluster.directory, name, 'store'))
    return { name, within: within[host] }
  }
  const hosts = { root: hostOf('root'), node: hostOf('node') }
  const root = await startRoot(cluster, hosts.root)
  const node = await joinHost(cluster, root, hosts.node)
  const pair = { cluster, hosts, root, node, storeBytes, peakBytes: { root: 0, node: 0 } }
  await mesh(pair, 'drain', root.name)
  await runJob(pair)
  return pair
}

async function mesh({ cluster, root }: Pair, ...args: readonly string[]): Promise<void> {
  const { code, stdout, stderr } = await cluster.mesh(root, args, { cwd: cluster.directory })
  if (code !== 0) throw new Error(`mesh ${args.join(' ')}: ${stdout}${stderr}`)
}

/** The root is drained, so the job and its new input go to the node. */
async function runJob(pair: Pair): Promise<void> {
  writeFileSync(join(pair.cluster.directory, 'in'), randomUUID())
  await mesh(pair, 'run', '-o', 'out', '--', 'cp', 'in', 'out')
}

function notePeaks(pair: Pair): void {
  for (const host of ['root', 'node'] as const)
    pair.peakBytes[host] = Math.max(pair.peakBytes[host], peakResidentBytes(pair[host].pid))
}

/** Returns the CPU seconds that the daemon used after the signal. Unlike `Daemon.stop`, it allows the whole deadline. */
async function stop({ pid }: Daemon, signal: NodeJS.Signals): Promise<number> {
  const before = ownCpuSeconds(pid)
  let last = before
  for (process.kill(pid, signal); existsSync(`/proc/${pid}`); await delay(10))
    last = ownCpuSeconds(pid)
  return last - before
}

/** Returns the time from the signal to the end of the first job, and the CPU time of both daemons in it. */
async function restart(
  pair: Pair,
  host: Host,
  signal: NodeJS.Signals,
): Promise<{ readonly seconds: number; readonly cpuSeconds: number }> {
  const { cluster, hosts } = pair
  const other = pair[host === 'root' ? 'node' : 'root']
  notePeaks(pair)
  let cpuSeconds = -ownCpuSeconds(other.pid)
  const ms = await timed(async () => {
    cpuSeconds += await stop(pair[host], signal)
    pair[host] = await (host === 'root'
      ? startRoot(cluster, hosts.root)
      : joinHost(cluster, pair.root, hosts.node))
    await runJob(pair)
  })
  cpuSeconds += ownCpuSeconds(other.pid) + ownCpuSeconds(pair[host].pid)
  return { seconds: ms / 1000, cpuSeconds }
}

async function measureRestarts(small: Pair, large: Pair, context: Context): Promise<Figures> {
  const figures: Record<string, Figure> = {}
  await delay(SETTLE_MS, undefined, context)
  for (const [name, host, signal] of RESTARTS.slice(0, sized(Infinity, 1))) {
    const rounds: Figures[] = []
    for (let round = 0; round < ROUNDS; round++) {
      const [few, many] = [await restart(small, host, signal), await restart(large, host, signal)]
      context.log(`${name}: ${many.seconds.toFixed(1)} s against ${few.seconds.toFixed(1)} s`)
      rounds.push({
        [name]: compared(many.seconds, 's', few.seconds),
        [`${name}, CPU time`]: compared(many.cpuSeconds, 's', few.cpuSeconds),
      })
    }
    Object.assign(figures, mediansOf(rounds))
  }
  await delay(SETTLE_MS, undefined, context)
  for (const pair of [small, large]) notePeaks(pair)
  const peakOf = (host: Host): Figure =>
    compared(large.peakBytes[host] / MIB, 'MiB', small.peakBytes[host] / MIB)
  return {
    ...figures,
    'failed hand-overs': compared(failuresOf(large), '', failuresOf(small)),
    'peak memory of the node': peakOf('node'),
    'peak memory of the root': peakOf('root'),
  }
}

const failuresOf = ({ root, node }: Pair): number =>
  [root, node]
    .flatMap(({ directory }) => readFileSync(`${directory}.log`, 'utf8').split('\n'))
    .filter((line) => line.includes(NOT_HANDED_OVER_MESSAGE)).length

async function measureCheck({ cluster, root, node }: Pair): Promise<Figures> {
  const ms = await timed(async () => {
    const args = ['nodes', 'check', node.name, '--hand-over']
    const { code, stdout } = await cluster.mesh(root, args, { isShown: true })
    if (code !== 0) throw new Error(stdout)
  })
  return {
    'mesh nodes check': figure(ms / 1000, 's'),
    'peak memory of the checked node': figure(peakResidentBytes(node.pid) / MIB, 'MiB'),
  }
}

const blobCountOf = async (node: Daemon): Promise<number> =>
  Status.parse(JSON.parse(await askDaemon(node, 'GET', '/api/status'))).store.blobs

/** Restarts the node with a quota that its blobs just exceed. Pauses count from the moment that it is ready. */
async function measureEviction(pair: Pair, context: Context): Promise<Figures> {
  const { cluster, hosts, root, storeBytes } = pair
  const file = join(cluster.directory, 'pauses')
  const before = await blobCountOf(pair.node)
  await stop(pair.node, 'SIGTERM')
  const node = await joinHost(cluster, root, {
    ...hosts.node,
    within: [...hosts.node.within, 'env', `NODE_OPTIONS=--import=${PROBE}`, `BENCH_PAUSES=${file}`],
    args: ['--quota', `${Math.floor(storeBytes / MIB)}MiB`],
  })
  let count = await blobCountOf(node)
  const readyAtWallMs = Date.now()
  await until(
    'the end of the eviction',
    async () => {
      const last = count
      await delay(QUIET_MS, undefined, context)
      count = await blobCountOf(node)
      return (count < before && count === last) || undefined
    },
    EVICTION_MS_MAX,
  )
  const pauses = readFileSync(file, 'utf8')
    .split('\n')
    .map((line) => line.split(' ').map(Number))
    .filter(([atWallMs = 0]) => atWallMs >= readyAtWallMs)
  const longest = (column: number): number =>
    pauses.reduce((most, pause) => Math.max(most, pause[column] ?? 0), 0)
  await runJob(pair)
  return {
    'evicted blobs': figure(before - count, ''),
    'longest pause while evicting': figure(longest(1), 'ms', 'goal 100'),
    'longest pause while evicting, CPU time': figure(longest(2), 'ms'),
    'peak memory while evicting': figure(peakResidentBytes(node.pid) / MIB, 'MiB', 'goal 400'),
  }
}

export const subject: Subject = {
  name: 'million',
  async run(context) {
    const { signal, log, scale } = context
    const programs = process.env['BENCH_PROGRAMS'] ?? PROGRAMS
    using lan = openLan({ hosts: 4 })
    await using cluster = await openCluster('mesh-bench', { signal, programs })
    const open = (count: number, at: number): Promise<Pair> =>
      openPair(cluster, { count, within: { root: lan.at(at), node: lan.at(at + 1) } }, signal)
    log('preparing the stores, which takes minutes the first time')
    const large = await open(LARGE, 0)
    return {
      ...(isChosen('restart') && (await measureRestarts(await open(SMALL, 2), large, context))),
      ...(isChosen('check') && scale === 'long' && (await measureCheck(large))),
      ...(!IS_SMALLEST && isChosen('eviction') && (await measureEviction(large, context))),
    }
  },
}
