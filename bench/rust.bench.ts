/**
 * ripgrep under `mesh with`, beside cargo alone and sccache with its local cache. One worker has all CPUs of this machine,
 * and no compile runs on an idle local CPU. CPU time is counted by cgroup, so the bench needs root.
 */
import { appendFileSync, readFileSync, rmSync } from 'node:fs'
import { availableParallelism } from 'node:os'
import { join } from 'node:path'
import { openCluster, run } from '../scripts/cluster.ts'
import { startSmallMesh } from '../scripts/small-mesh.ts'
import { projectDirectory } from '../test/e2e/compiles.ts'
import { lacks, NEWER_RUST } from '../test/support/needs.ts'
import { MESH, PROGRAMS } from '../test/support/programs.ts'
import { checkOutRipgrep } from '../test/support/rust-projects.ts'
import { warmPidsIn } from '../test/support/warm-process.ts'
import { meshFarm } from './compile-farms.ts'
import { CpuAccounts } from './cpu-accounts.ts'
import { compared, figure, median, timed, type Subject } from './subject.ts'

const EDITS = 7
const PREFIXES = {
  alone: [],
  mesh: [MESH, 'with', '--'],
  sccache: ['env', 'RUSTC_WRAPPER=sccache'],
}
type Tool = keyof typeof PREFIXES

const peakMiB = (pid: number): number =>
  Number(/VmHWM:\s*(\d+)/.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))?.[1]) / 1024

export const subject: Subject = {
  name: 'rust',
  async run({ signal, log }) {
    const lacking = lacks('a newer Rust', 'Rust projects')
    if (lacking)
      throw new Error(`${lacking}; see scripts/newer-rust.sh and scripts/rust-projects.sh`)
    using accounts = new CpuAccounts(['developer'])
    using top = projectDirectory()
    await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
    const { dev } = await startSmallMesh(cluster, { workerCount: 1, cpus: availableParallelism() })
    accounts.move(dev.pid, 'developer')
    using farm = meshFarm(cluster, dev)
    const env = {
      ...farm.env,
      PATH: `${NEWER_RUST}/bin:${process.env['PATH']}`,
      SCCACHE_DIR: join(top.path, 'sccache'),
      SCCACHE_SERVER_UDS: join(top.path, 'sccache.socket'),
    }
    await using cleanup = new AsyncDisposableStack()
    cleanup.defer(async () => void (await run('sccache', ['--stop-server'], { env }, signal)))
    const [first, second] = [join(top.path, 'first'), join(top.path, 'second')]
    for (const directory of [first, second]) checkOutRipgrep(directory)
    const cargo = async (
      tool: Tool,
      cwd: string,
      ...words: string[]
    ): Promise<{ wall: number; cpu: number }> => {
      const [program = '', ...rest] = [
        ...accounts.within('developer'),
        ...PREFIXES[tool],
        'cargo',
        'build',
        ...words,
      ]
      const before = accounts.seconds('developer')
      const ms = await timed(async () => {
        const { code, stderr } = await run(program, rest, { cwd, env }, signal)
        if (code !== 0) throw new Error(`cargo ended with ${code}: ${stderr}`)
      })
      const cpu = accounts.seconds('developer') - before
      log(`${tool} ${words.join(' ')}: ${Math.round(ms)} ms, ${cpu.toFixed(2)} s of CPU time here`)
      return { wall: ms / 1000, cpu }
    }
    const clean = (tool: Tool, cwd: string, ...words: string[]): ReturnType<typeof cargo> => {
      rmSync(join(cwd, 'target'), { recursive: true, force: true })
      return cargo(tool, cwd, '--release', ...words)
    }
    const toolchain = await cargo('mesh', first, '--package=itoa')
    const alone = await clean('alone', first)
    const [cold, cached, elsewhere] = [
      await clean('mesh', first),
      await clean('mesh', first),
      await clean('mesh', second),
    ]
    await clean('sccache', first)
    const [peerCached, peerElsewhere] = [
      await clean('sccache', first),
      await clean('sccache', second),
    ]
    const shared = async (tool: Tool): Promise<number> => {
      const buildIn = (cwd: string): ReturnType<typeof cargo> =>
        clean(tool, cwd, `--config=build.rustflags=["--remap-path-prefix=${cwd}=/src"]`)
      await buildIn(first)
      return (await buildIn(second)).wall
    }
    const [remapped, peerRemapped] = [await shared('mesh'), await shared('sccache')]
    await cargo('alone', first)
    const edits = { alone: new Array<number>(), mesh: new Array<number>() }
    // The tools do not alternate, since cargo probes rustc again whenever its wrapper changes.
    for (const tool of ['alone', 'mesh'] as const)
      for (let round = 0; round < EDITS; round += 1) {
        appendFileSync(join(first, 'crates/core/main.rs'), `fn _${tool}_${round}() {}\n`)
        edits[tool].push((await cargo(tool, first)).wall)
      }
    return {
      'first crate, with the upload of the toolchain': figure(toolchain.wall, 's'),
      'cold (peer: cargo alone)': compared(cold.wall, 's', alone.wall),
      'cold, CPU time of the developer (peer: cargo alone)': compared(cold.cpu, 's', alone.cpu),
      'cached (peer: sccache)': compared(cached.wall, 's', peerCached.wall),
      'second checkout (peer: sccache)': compared(elsewhere.wall, 's', peerElsewhere.wall),
      'second checkout, remapped (peer: sccache)': compared(remapped, 's', peerRemapped),
      'edit of one crate (peer: cargo alone)': compared(
        median(edits.mesh),
        's',
        median(edits.alone),
      ),
      'peak memory of the resident client': figure(
        Math.max(...warmPidsIn(cluster.directory).map(peakMiB)),
        'MiB',
      ),
    }
  },
}
