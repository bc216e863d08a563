/**
 * LevelDB by make with `mesh cc` before the compiler: two workers of one processor each, beside `make -j2` and, where it
 * is installed, `distcc` with two servers of one job each. All of them share the processors of this machine.
 */
import { mkdir, readFile, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { writeMakefile } from '../examples/leveldb/makefile.ts'
import { openCluster } from '../scripts/cluster.ts'
import { startSmallMesh } from '../scripts/small-mesh.ts'
import { PROGRAMS } from '../test/support/programs.ts'
import { make, meshFarm, NO_FARM, startDistcc, type Farm } from './compile-farms.ts'
import { compared, figure, median, timed, type Figure, type Subject } from './subject.ts'

const ROUNDS = 3
const COMPILER = '/usr/bin/c++'

/** Milliseconds of a build from nothing. */
async function build(
  directory: string,
  farm: Farm,
  seed: number,
  signal: AbortSignal,
): Promise<number> {
  await mkdir(directory)
  try {
    await writeMakefile(directory)
    const makefile = join(directory, 'Makefile')
    // With another seed nothing is cached.
    const compiler = `${farm.launcher}${COMPILER} -frandom-seed=${seed}`
    const text = (await readFile(makefile, 'utf8')).replaceAll(COMPILER, compiler)
    await writeFile(makefile, text)
    return await timed(() => make(farm, directory, [], signal))
  } finally {
    await rm(directory, { recursive: true })
  }
}

export const subject: Subject = {
  name: 'cc',
  async run({ signal, log }) {
    await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
    const { dev } = await startSmallMesh(cluster)
    using mesh = meshFarm(cluster, dev)
    await using distcc = await startDistcc()
    const farms = { make: NO_FARM, mesh, ...(distcc === undefined ? {} : { distcc }) }
    const wallMs: Record<string, number[]> = {}
    for (let round = 0; round <= ROUNDS; round += 1)
      for (const [name, farm] of Object.entries(farms)) {
        const ms = await build(join(cluster.directory, 'build'), farm, round, signal)
        log(`${name}: ${(ms / 1000).toFixed(1)} s`)
        // The first round compiles the code of the daemons.
        if (round > 0) (wallMs[name] ??= []).push(ms)
      }
    const cachedMs = await build(join(cluster.directory, 'elsewhere'), mesh, ROUNDS, signal)
    const secondsOf = (name: string): number => median(wallMs[name] ?? []) / 1000
    const beside = (name: string): Figure => compared(secondsOf(name), 's', secondsOf('make'))
    return {
      'LevelDB by make with mesh cc (peer: make -j2)': beside('mesh'),
      'the same in another directory, cached': figure(cachedMs / 1000, 's'),
      ...(distcc === undefined
        ? {}
        : { 'LevelDB by make with distcc (peer: make -j2)': beside('distcc') }),
    }
  },
}
