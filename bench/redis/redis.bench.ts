/**
 * Measures a clean build of Redis on two one-CPU workers, as a graph and with `mesh cc`. Baselines are `make -j2` and,
 * if installed, distcc and icecc. The builds alternate on this machine's CPUs.
 *
 * Needs access to the Debian archive for the sources.
 */
import { cp, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { openCluster, run } from '../../scripts/cluster.ts'
import { startSmallMesh, submit } from '../../scripts/small-mesh.ts'
import { PROGRAMS } from '../../test/support/programs.ts'
import { make, meshFarm, NO_FARM, startDistcc, startIcecc } from '../compile/compile-farms.ts'
import { compared, mean, timed, type Subject } from '../subject.ts'

const ROUNDS = { quick: 1, long: 8 }
const GRAPH = join(import.meta.dirname, 'graph.ts')

export const subject: Subject = {
  name: 'redis',
  whyNotSmall: 'it builds all of Redis several times',
  async run({ signal, log, scale }) {
    await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
    const fetched = await run(
      join(import.meta.dirname, 'fetch.sh'),
      [cluster.directory],
      {},
      signal,
    )
    if (fetched.code !== 0) throw new Error(`no sources of redis: ${fetched.stderr}`)
    const { dev } = await startSmallMesh(cluster)
    using mesh = meshFarm(cluster, dev)
    await using distcc = await startDistcc()
    await using icecc = await startIcecc()
    const directory = join(cluster.directory, 'build')
    const seconds: Record<string, number[]> = {}
    const took = (name: string, ms: number): void => {
      log(`${name}: ${(ms / 1000).toFixed(1)} s`)
      ;(seconds[name] ??= []).push(ms / 1000)
    }
    const measure = async (name: string, build: () => Promise<void>): Promise<void> => {
      await cp(join(cluster.directory, 'redis'), directory, {
        recursive: true,
        preserveTimestamps: true,
      })
      took(name, await timed(build))
      await rm(directory, { recursive: true })
    }
    for (let round = 0; round < ROUNDS[scale]; round += 1) {
      // Each object differs from those of other rounds, so that no link is cached either.
      const argumentsOf = (launcher: string): string[] => [
        ...['MALLOC=libc', 'OPT=-O2', `CC=${launcher}cc -Wa,--defsym,bench_round=${round}`],
      ]
      await measure('graph', async () => {
        const env = { REDIS: directory, MAKE_ARGUMENTS: `'${argumentsOf('').join("' '")}'` }
        const { wallMs, jobs } = await submit(cluster, dev, GRAPH, { env })
        if (jobs.cached > 0) throw new Error(`${jobs.cached} jobs were cached`)
        took('its request alone', wallMs)
      })
      for (const [name, farm] of Object.entries({
        'make -j2': NO_FARM,
        'mesh cc': mesh,
        distcc,
        icecc,
      }))
        if (farm !== undefined)
          await measure(name, () => make(farm, directory, argumentsOf(farm.launcher), signal))
    }
    // The speed of shared cores drifts from round to round, and medians would come from different rounds.
    const { 'make -j2': local = [], ...others } = seconds
    return Object.fromEntries(
      Object.entries(others).map(([name, own]) => [
        `${name} (peer: make -j2)`,
        compared(mean(own), 's', mean(local)),
      ]),
    )
  },
}
