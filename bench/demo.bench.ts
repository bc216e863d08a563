/** Measures a cold, a cached and an incremental build of LevelDB on two one-CPU workers, alternating with `make -j2`. */
import { appendFile, cp, mkdir, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { writeMakefile } from '../examples/leveldb/makefile.ts'
import { sourcesDirectory } from '../examples/leveldb/steps.ts'
import { openCluster, run } from '../scripts/cluster.ts'
import { startSmallMesh, submit } from '../scripts/small-mesh.ts'
import { PROGRAMS } from '../test/support/programs.ts'
import { cpuSeconds } from './processes.ts'
import { compared, figure, median, timed, type Context, type Subject } from './subject.ts'

const ROUNDS = 3
const GRAPH = join(import.meta.dirname, '../examples/leveldb/graph.ts')
/** Each unit depends on all headers. */
const HEADER = 'leveldb/leveldb-1.20/include/leveldb/slice.h'

/** Milliseconds from an empty directory to the output of the program. */
async function makeRound(directory: string, signal: AbortSignal): Promise<number> {
  await mkdir(directory)
  await writeMakefile(directory)
  const wallMs = await timed(async () => {
    const { code, stderr } = await run('make', ['-s', '-j2'], { cwd: directory }, signal)
    if (code !== 0) throw new Error(`make ended with ${code}: ${stderr}`)
  })
  await rm(directory, { recursive: true })
  return wallMs
}

async function meshRound(signal: AbortSignal) {
  await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
  const { root, dev, workers } = await startSmallMesh(cluster)
  const pids = [root, dev, ...workers].map((daemon) => daemon.pid)
  const cpuBefore = cpuSeconds(pids)
  const coldMs = await timed(() => submit(cluster, dev, GRAPH))
  const cpuS = cpuSeconds(pids) - cpuBefore
  const againMs = await timed(() => submit(cluster, dev, GRAPH))
  const sources = join(cluster.directory, 'sources')
  await cp(sourcesDirectory(), sources, { recursive: true })
  await appendFile(join(sources, HEADER), '// Nothing that a compiler would see.\n')
  const env = { LEVELDB_SOURCES: sources }
  const changedMs = await timed(() => submit(cluster, dev, GRAPH, { env }))
  return { coldMs, cpuS, againMs, changedMs }
}

export const subject: Subject = {
  name: 'demo',
  async run({ signal, log }: Context) {
    await using scratch = await openCluster('mesh-bench', { signal })
    const makeMs: number[] = []
    const rounds: Awaited<ReturnType<typeof meshRound>>[] = []
    for (let round = 1; round <= ROUNDS; round++) {
      makeMs.push(await makeRound(join(scratch.directory, 'make'), signal))
      rounds.push(await meshRound(signal))
      log(
        `round ${round}: make ${makeMs.at(-1)?.toFixed()} ms, mesh ${rounds.at(-1)?.coldMs.toFixed()} ms, with a header changed ${rounds.at(-1)?.changedMs.toFixed()} ms`,
      )
    }
    const of = (what: keyof (typeof rounds)[number]): number =>
      median(rounds.map((round) => round[what]))
    return {
      'cold, wall': compared(of('coldMs') / 1000, 's', median(makeMs) / 1000),
      'cold, processor of the daemons': figure(of('cpuS'), 's'),
      'all cached, wall': figure(of('againMs'), 'ms'),
      'a header changed, wall': compared(of('changedMs') / 1000, 's', median(makeMs) / 1000),
    }
  },
}
