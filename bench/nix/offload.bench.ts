/**
 * A Nix graph on new machines, and then a second one with the same toolchain: by `mesh submit`, and by the offloading of the
 * newest Nix over OpenSSH. Each host is a network namespace at 200 Mbit/s, and each worker runs one build at a time. A builder
 * sleeps for 3 s and writes 9 MB. The time ends when the client has the last layer, whose hashes must be the same on both
 * sides. Needs root, openssh-server, scripts/newer-nix.sh and scripts/guix-collection.ts.
 *
 * Nix has the settings that were fastest with a tenth of the toolchain, two layers and six builders on two cores. `ssh://` took
 * 23 s and `ssh-ng://` 25 s. With compression it sent 0.4 of the bytes, but took 33 s and three times the CPU time, because
 * OpenSSH has only zlib; a client with a core for each builder may gain from it. All sessions with a builder share a
 * connection that is opened before the clock starts, with AES-GCM, which CPUs accelerate. `max-connections` stays at 1, since a
 * builder has one job at a time. offload-graph.ts has the settings of nix.conf.
 *
 * | variable                              | effect                                                                  |
 * | BENCH_CASES=mesh, or nix              | runs one side                                                           |
 * | BENCH_ROUNDS=1                        | the paired rounds, in alternating order; 3 under `--long`               |
 * | BENCH_WORKERS=6, BENCH_LAYERS=5       | a layer has one derivation for each worker                              |
 * | BENCH_GRAPHS=2                        | 1 leaves out the next graph                                             |
 * | BENCH_FILES=1                         | a multiple of the toolchain's files, such as 0.1 or 10                  |
 * | BENCH_PROFILES=DIR                    | gets the daemons' logs, and a CPU profile of each thread and process    |
 * | BENCH_PROGRAMS=DIR                    | the `bin` of another installation of mesh                               |
 * | BENCH_NIX_BUILDER, BENCH_NIX_CIPHER   | other settings for Nix, such as `ssh-ng://HOST?compress=true`           |
 */
import { hash } from 'node:crypto'
import { existsSync, mkdtempDisposableSync, readFileSync } from 'node:fs'
import { openLan } from '../../scripts/lan.ts'
import {
  compared,
  figure,
  isChosen,
  mean,
  pairedMediansOf,
  setting,
  sized,
  timed,
} from '../subject.ts'
import type { Context, Figure, Figures, Subject } from '../subject.ts'
import { CpuAccounts } from '../support/cpu-accounts.ts'
import { ownCpuSeconds, peakResidentBytes } from '../support/processes.ts'
import { ClientStore, writeSources } from './offload-graph.ts'
import { pausesFileOf, startMesh, startNix, type Host, type Side } from './offload-sides.ts'

const MBIT_PER_S = 200
const SHAPE = {
  layers: setting('BENCH_LAYERS', sized(5, 1)),
  width: setting('BENCH_WORKERS', sized(6, 1)),
}
const GRAPHS = ['new machines', 'the next graph'].slice(0, setting('BENCH_GRAPHS', sized(2, 1)))
const SIDES = { mesh: startMesh, nix: startNix }

interface Cost {
  readonly figures: Figures
  /** A digest of the NAR hashes of the last layer. */
  readonly outputs: string
}

/** Returns a function that gives the figures of the daemons since this call. */
function watchDaemons({ daemons }: Side, directory: string): () => Figures {
  if (daemons.length === 0) return () => ({})
  const [sinceWallMs, before] = [Date.now(), daemons.map(({ pid }) => ownCpuSeconds(pid))]
  return () => {
    const [root = 0, ...workers] = daemons.map(
      ({ pid }, at) => ownCpuSeconds(pid) - (before[at] ?? 0),
    )
    const pauses = daemons
      .map(({ name }) => pausesFileOf(directory, name))
      .flatMap((file) => (existsSync(file) ? readFileSync(file, 'utf8').split('\n') : []))
      .map((line) => line.split(' ').map(Number))
      .filter(([atWallMs = 0]) => atWallMs >= sinceWallMs)
    const longest = (column: number): Figure =>
      figure(Math.max(0, ...pauses.map((pause) => pause[column] ?? 0)), 'ms')
    const peakBytes = Math.max(...daemons.map(({ pid }) => peakResidentBytes(pid)))
    return {
      "CPU time of a worker's daemon": figure(mean(workers), 's'),
      "CPU time of the client's daemon": figure(root, 's'),
      "longest pause of a daemon's main thread": longest(1),
      'most CPU time in one pause': longest(2),
      'peak memory of a daemon': figure(peakBytes / 2 ** 20, 'MiB'),
    }
  }
}

/** Builds each graph on one set of new machines. */
async function runSide(
  start: typeof startMesh,
  sources: string,
  signal: AbortSignal,
): Promise<Cost[]> {
  const names = ['client', ...Array.from({ length: SHAPE.width }, (_, at) => `w${at + 1}`)]
  await using stack = new AsyncDisposableStack()
  const directory = stack.use(mkdtempDisposableSync('/var/tmp/mesh-offload-')).path
  const lan = stack.use(openLan({ hosts: names.length, mbitPerS: MBIT_PER_S }))
  const accounts = stack.use(new CpuAccounts(names))
  const hostOf = (name: string): Host => ({
    name,
    address: lan.address(names.indexOf(name)),
    within: [...accounts.within(name), ...lan.at(names.indexOf(name))],
  })
  const cpuSeconds = (): number[] => names.map((name) => accounts.seconds(name))
  const store = new ClientStore(directory)
  const [client, workers] = [hostOf('client'), names.slice(1).map(hostOf)]
  const side = await start({ client, workers, store, directory, stack, signal })
  const costs: Cost[] = []
  for (const graph of GRAPHS.keys()) {
    const derivations = await store.instantiate(sources, SHAPE, graph)
    await accounts.untilIdle()
    const [before, sentBytes] = [cpuSeconds(), lan.sentBytes(0)]
    const ofDaemons = watchDaemons(side, directory)
    let outputs: string[] = []
    const elapsedMs = await timed(async () => (outputs = await side.build(derivations)))
    await accounts.untilIdle()
    const used = cpuSeconds().map((seconds, at) => seconds - (before[at] ?? 0))
    const figures = {
      elapsed: figure(elapsedMs / 1000, 's'),
      'CPU time of all machines': figure(mean(used) * used.length, 's'),
      'CPU time of one worker': figure(mean(used.slice(1)), 's'),
      'CPU time of the client': figure(used[0] ?? 0, 's'),
      'sent by the client': figure((lan.sentBytes(0) - sentBytes) / 1e6, 'MB'),
      ...ofDaemons(),
    }
    const hashes = await store.lines(['nix', 'hash', 'path', ...outputs])
    if (new Set(hashes).size !== SHAPE.width)
      throw new Error(`expected ${SHAPE.width} different outputs, and got ${outputs.join(' ')}`)
    costs.push({ figures, outputs: hash('sha256', hashes.toSorted().join()).slice(0, 16) })
  }
  return costs
}

async function runRound(round: number, sources: string, context: Context): Promise<Figures> {
  const sides = Object.entries(SIDES).filter(([name]) => isChosen(name))
  const costs = new Map<string, Cost[]>()
  for (const [name, start] of round % 2 === 0 ? sides : sides.toReversed()) {
    const ofSide = await runSide(start, sources, context.signal)
    costs.set(name, ofSide)
    for (const [at, { figures, outputs }] of ofSide.entries())
      context.log(
        `round ${round + 1}, ${name}, ${GRAPHS[at]}: ${figures['elapsed']?.value} s, outputs ${outputs}`,
      )
  }
  const rows = GRAPHS.flatMap((graph, at) => {
    const [own, peer] = sides.map(([name]) => costs.get(name)?.[at])
    if (peer !== undefined && own?.outputs !== peer.outputs)
      throw new Error(`${graph}: the outputs of mesh differ from those of Nix`)
    return Object.entries(own?.figures ?? {}).map(([what, ours]) => {
      const theirs = peer?.figures[what]
      const title = `${graph}${peer === undefined ? `, ${sides[0]?.[0]} alone` : ''}: ${what}`
      return [title, theirs ? compared(ours.value, ours.unit, theirs.value) : ours]
    })
  })
  return Object.fromEntries(rows)
}

export const subject: Subject = {
  name: 'offload',
  async run(context) {
    using sources = mkdtempDisposableSync('/var/tmp/mesh-offload-')
    writeSources(sources.path, setting('BENCH_FILES', sized(1, 0.002)))
    const rounds: Figures[] = []
    while (rounds.length < setting('BENCH_ROUNDS', context.scale === 'long' ? 3 : 1))
      rounds.push(await runRound(rounds.length, sources.path, context))
    return pairedMediansOf(rounds)
  },
}
