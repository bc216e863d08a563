/**
 * Simulated: how many compiles of Linux one laptop and one root can pass to 256 CPUs. The client, the daemons, the
 * sources and the headers are real, and the compilers are replayed. All share two cores, so the limits are computed
 * from the CPU time of each main thread. Needs the sources of large-projects.sh.
 */
import { mkdirSync, mkdtempDisposableSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { lastJson, openCluster, run, until } from '../../scripts/cluster.ts'
import { Status } from '../../src/wire/api/api.ts'
import { MESH, PROGRAMS } from '../../test/support/programs.ts'
import { figure, type Figure, type Subject } from '../subject.ts'
import { peakResidentBytes } from '../support/processes.ts'
import { WarmClient } from '../support/warm-client.ts'
import { PROJECTS, sourcesOf } from './projects.ts'

const [WORKERS, CPUS] = [4, 64]
const ROUNDS = { warmUp: 4, measured: 12 }
/** The objects that every configuration of Linux has in fs/. */
const SOURCES =
  `open read_write file_table super char_dev stat exec pipe namei fcntl ioctl readdir select dcache inode attr
  bad_inode file filesystems namespace seq_file xattr libfs fs-writeback pnode splice sync utimes d_path stack fs_struct statfs
  fs_pin nsfs fs_types fs_context fs_parser fsopen init kernel_read_file remap_range`.split(/\s+/)

/** A directory of sources without any header, whose compiles show the fixed cost. */
const BARE = 'bare'

/** Writes a makefile that compiles each source once for each round, by the command line of Linux's own build. */
function writeMakefile(checkout: string, sources: string, first: number, count: number): void {
  const [, command = ''] =
    /:= (.+) -c -o /.exec(readFileSync(join(checkout, 'fs/.open.o.cmd'), 'utf8')) ?? []
  const options = sources === BARE ? command.replaceAll(/ -include \S+/g, '') : command
  const rules = Array.from({ length: count }, (_, at) => {
    const round = `round-${String(first + at).padStart(3, '0')}`
    mkdirSync(join(checkout, round))
    const objects = SOURCES.map((name) => `${round}/${name}.o`).join(' ')
    return `all: ${objects}\n${round}/%.o: ${sources}/%.c\n\t${options.replace('fs/.open.o.d', '$@.d')} -c -o $@ $<\n`
  })
  writeFileSync(join(checkout, 'rounds.mk'), rules.join(''))
}

const mainThreadSeconds = (pid: number): number =>
  Number.parseInt(readFileSync(`/proc/${pid}/schedstat`, 'utf8'), 10) / 1e9

export const subject: Subject = {
  name: 'feed',
  whyNotSmall: 'it replays the compiles of Linux',
  async run({ signal, log }) {
    using top = mkdtempDisposableSync('/var/tmp/mesh-feed-')
    await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
    const root = await cluster.start({ name: 'root', role: 'root' })
    const laptop = await cluster.start({ name: 'laptop', role: 'client', parents: [root] })
    const preload = `NODE_OPTIONS=--import=${import.meta.resolve('./replaying-worker.ts')}`
    const starting = Array.from({ length: WORKERS }, (_, at) =>
      cluster.start({
        name: `w${at + 1}`,
        role: 'worker,store',
        parents: [root],
        cpus: CPUS,
        within: ['env', preload, `BENCH_RECORDINGS=${top.path}`],
        programs: join(import.meta.dirname, '../../bin'),
      }),
    )
    await Promise.all(starting)
    await until('all workers to be ready', async () => {
      const status = Status.safeParse(lastJson(await cluster.mesh(laptop, ['status', '--json'])))
      return status.data?.cpus.total === WORKERS * CPUS || undefined
    })
    using resident = new WarmClient(laptop)
    const env = {
      ...resident.env,
      MESH_SOCKET: laptop.file.socket,
      MESH_CC_CACHE: join(top.path, 'cache'),
      MESH_CC_FALLBACK: '0',
    }
    const shell = async (script: string): Promise<void> => {
      const { code, stderr } = await run('sh', ['-ec', script], { cwd: top.path, env }, signal)
      if (code !== 0) throw new Error(`${script} ended with ${code}: ${stderr}`)
      log(stderr)
    }
    let roundCount = 0
    const build = (sources: string, count: number, jobs = WORKERS * CPUS): Promise<void> => {
      writeMakefile(join(top.path, 'linux'), sources, roundCount, count)
      roundCount += count
      return shell(`${MESH} make -s -r -j${jobs} -C linux -f rounds.mk`)
    }
    await shell(`cp -a ${sourcesOf(PROJECTS.Linux)} linux; cd linux; make -s fs/open.o; mkdir ${BARE}
      for name in ${SOURCES.join(' ')}; do echo 'int a;' >${BARE}/$name.c; done`)
    for (const sources of [BARE, 'fs']) await build(sources, 1, WORKERS)
    await build('fs', ROUNDS.warmUp)
    const [client = 0] = resident.pids
    const threads = Object.entries({
      'the resident process': client,
      "the laptop's node": laptop.pid,
      'the root': root.pid,
    })
    const rates: [string, Figure][] = []
    for (const [sources, what] of [
      [BARE, 'compiles without headers'],
      ['fs', 'compiles'],
    ] as const) {
      log(`measuring ${what}`)
      const before = threads.map(([, pid]) => mainThreadSeconds(pid))
      await build(sources, ROUNDS.measured)
      for (const [at, [name, pid]] of threads.entries())
        rates.push([
          `simulated: ${what} for a second of the main thread of ${name}`,
          figure(
            (ROUNDS.measured * SOURCES.length) / (mainThreadSeconds(pid) - (before[at] ?? 0)),
            '1/s',
          ),
        ])
    }
    return {
      ...Object.fromEntries(rates),
      'simulated: peak memory of the resident process': figure(
        peakResidentBytes(client) / 2 ** 20,
        'MiB',
      ),
    }
  },
}
