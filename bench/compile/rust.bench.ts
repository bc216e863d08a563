/**
 * ripgrep under `mesh with`, beside cargo alone and sccache with its local cache. The nodes are joined by the printed lines,
 * at 1 Gbit/s. One worker has all CPUs of this machine, and except after an edit no compile runs on an idle local CPU. CPU
 * time is counted by cgroup, so the bench needs root.
 *
 * `BENCH_CASES` chooses among `cold`, `cached`, `second checkout`, `remapped` and `edit`.
 */
import { appendFileSync, readFileSync, rmSync } from 'node:fs'
import { availableParallelism } from 'node:os'
import { join } from 'node:path'
import { openCluster, run } from '../../scripts/cluster.ts'
import { openLan } from '../../scripts/lan.ts'
import { startSmallMesh, type Host } from '../../scripts/small-mesh.ts'
import { projectDirectory } from '../../test/e2e/compiles.ts'
import { lacks, NEWER_RUST } from '../../test/support/needs.ts'
import { MESH, PROGRAMS } from '../../test/support/programs.ts'
import { checkOutRipgrep } from '../../test/support/rust-projects.ts'
import { warmPidsIn } from '../../test/support/warm-process.ts'
import { meshFarm } from './compile-farms.ts'
import { CpuAccounts } from '../support/cpu-accounts.ts'
import {
  compared,
  figure,
  isChosen,
  median,
  pairedMedianOf,
  pairedMediansOf,
  timed,
  type Figure,
  type Figures,
  type Subject,
} from '../subject.ts'

const ROUNDS = 3
const EDITS = 7
const PREFIXES = {
  alone: [],
  mesh: [MESH, 'with', '--'],
  default: ['env', 'MESH_CC_FALLBACK=', 'MESH_CC_LOCAL_CPUS=', MESH, 'with', '--'],
  sccache: ['env', 'RUSTC_WRAPPER=sccache'],
}
type Tool = keyof typeof PREFIXES

const peakMiB = (pid: number): number =>
  Number(/VmHWM:\s*(\d+)/.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))?.[1]) / 1024

export const subject: Subject = {
  name: 'rust',
  whyNotSmall: 'it needs crates from outside Debian',
  async run({ signal, log }) {
    const lacking = lacks('a newer Rust', 'Rust projects')
    if (lacking)
      throw new Error(`${lacking}; see scripts/newer-rust.sh and scripts/rust-projects.sh`)
    using accounts = new CpuAccounts(['developer'])
    using top = projectDirectory()
    using lan = openLan({ hosts: 3, mbitPerS: 1000 })
    const hostOf = (at: number): Host => ({ within: lan.at(at), address: lan.address(at) })
    const developer = hostOf(1)
    const hosts = { farm: hostOf(0), developer, colleague: developer, workers: [hostOf(2)] }
    await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
    const { dev } = await startSmallMesh(cluster, {
      hosts,
      workerCount: 1,
      cpus: availableParallelism(),
    })
    accounts.move(dev.pid, 'developer')
    using farm = meshFarm(cluster, dev)
    const env = {
      ...farm.env,
      PATH: `${NEWER_RUST}/bin:${process.env['PATH']}`,
      XDG_STATE_HOME: top.path,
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
        ...developer.within,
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
    const besideSccache = async (cwd: string): Promise<Figure> =>
      compared((await clean('mesh', cwd)).wall, 's', (await clean('sccache', cwd)).wall)
    const figures: Record<string, Figure> = {}
    const isCached = isChosen('cached') || isChosen('second checkout')
    if (isChosen('cold') || isCached) {
      const toolchain = await cargo('mesh', first, '--package=itoa')
      figures['first crate, with the upload of the toolchain'] = figure(toolchain.wall, 's')
      const rounds: Figures[] = []
      while (rounds.length < ROUNDS) {
        // A new flag makes every crate a miss. The last round has none, and fills the cache for the cases below.
        const left = ROUNDS - 1 - rounds.length
        const salt = left === 0 ? [] : [`--config=build.rustflags=["--cfg=round_${left}"]`]
        const alone = await clean('alone', first, ...salt)
        const cold = await clean('mesh', first, ...salt)
        rounds.push({
          'cold (peer: cargo alone)': compared(cold.wall, 's', alone.wall),
          'cold, CPU time of the developer (peer: cargo alone)': compared(cold.cpu, 's', alone.cpu),
        })
      }
      Object.assign(figures, pairedMediansOf(rounds))
    }
    if (isCached) {
      await clean('sccache', first)
      const rounds = []
      while (rounds.length < ROUNDS) rounds.push(await besideSccache(first))
      figures['cached (peer: sccache)'] = pairedMedianOf(rounds)
      if (isChosen('second checkout'))
        figures['second checkout (peer: sccache)'] = await besideSccache(second)
      const peak = Math.max(...warmPidsIn(cluster.directory).map(peakMiB))
      figures['peak memory of the resident client'] = figure(peak, 'MiB')
    }
    if (isChosen('remapped')) {
      const shared = async (tool: Tool): Promise<number> => {
        const buildIn = (cwd: string): ReturnType<typeof cargo> =>
          clean(tool, cwd, `--config=build.rustflags=["--remap-path-prefix=${cwd}=/src"]`)
        await buildIn(first)
        return (await buildIn(second)).wall
      }
      figures['second checkout, remapped (peer: sccache)'] = compared(
        await shared('mesh'),
        's',
        await shared('sccache'),
      )
    }
    if (isChosen('edit')) {
      // The tools do not alternate, since cargo probes rustc again whenever its wrapper changes.
      const edit = async (tool: Tool): Promise<number> => {
        const seconds = []
        for (let round = 0; round < EDITS; round += 1) {
          appendFileSync(join(first, 'crates/core/main.rs'), `fn _${tool}_${round}() {}\n`)
          seconds.push((await cargo(tool, first)).wall)
        }
        return median(seconds)
      }
      await cargo('alone', first)
      const alone = await edit('alone')
      figures['edit of one crate (peer: cargo alone)'] = compared(await edit('default'), 's', alone)
    }
    return figures
  },
}
