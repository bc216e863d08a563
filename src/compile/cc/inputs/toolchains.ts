/** Caches probed toolchains, also on disk, until one of their files changes or one that they looked for appears. */
import { basename, dirname, resolve } from 'node:path'
import * as z from 'zod'
import type { Clock } from '../../../base/clock.ts'
import { BoundedMap } from '../../../base/bounded-map.ts'
import type { CProgram } from '../../../install/c-program.ts'
import { PLUGIN_TRACER } from '../../../install/tracers.ts'
import { findProgram } from '../../../io/fs/find-program.ts'
import type { Context } from '../../../client/invocation/context.ts'
import { packageVersion } from '../../../io/package-version.ts'
import { bootId } from '../../../proc/process-stat.ts'
import { sha256, type Digest } from '../../../wire/core/digest.ts'
import type { LocalCache } from '../../job/local-cache.ts'
import type { CompileSettings } from '../../local/settings.ts'
import type { CompileCommand } from '../command/compile-command.ts'
import { LocalOnly } from '../../local/local-only.ts'
import { because } from '../../local/local-reason.ts'
import { findTracer } from '../../trace/tracer.ts'
import type { FileIndex, FileNode, WalkRecord } from '../../inputs/file-index.ts'
import { convertsCharsets } from './loaded-libraries.ts'
import {
  probeToolchain,
  prefixesIn,
  splitsDwarf,
  withCheck,
  type ProbedToolchain,
  type Toolchain,
} from './toolchain.ts'

const KNOWN_MAX = 64
/** The lifetimes of a failed probe or a wrapper's, and of one whose files had only just changed. */
const DOUBTFUL_MS = 60_000
const UNSETTLED_MS = 3_000
const VARIABLES = [
  ...['PATH', 'LD_LIBRARY_PATH', 'LANG', 'LANGUAGE', 'LC_ALL', 'LC_CTYPE', 'LC_MESSAGES'],
  ...['CPATH', 'C_INCLUDE_PATH', 'CPLUS_INCLUDE_PATH', 'COMPILER_PATH', 'GCC_EXEC_PREFIX'],
]

/** `stamp` holds the state of the watched paths at the time of the probe. */
interface Probe<T = Toolchain> {
  readonly toolchain: T
  readonly watched: readonly string[]
  readonly sought: readonly string[]
  readonly stamp: string
}

/** The entry's checksum and the version in its key vouch for its form. */
const SavedProbe = z.custom<Probe<ProbedToolchain> | null>()

interface Known {
  readonly probe: Promise<Probe>
  untilMs: number
  /** The walks by which the stamp last held, and the files that they led to. */
  held?: { readonly walks: WalkRecord; readonly files: readonly FileNode[]; readonly times: string }
}

/** Probes a program that has a compiler's driver, but another command line. */
export interface Prober {
  /** All that the result depends on, besides the command's program, its files and the environment. */
  readonly key: unknown
  readonly tracer: CProgram
  probe(program: string, tracer: string): Promise<ProbedToolchain>
}

interface ProbeOptions {
  readonly cache: LocalCache
  readonly settings: CompileSettings
  readonly prober?: Prober
}

export class ToolchainCache {
  readonly #clock: Clock
  readonly #index: FileIndex
  readonly #known = new BoundedMap<string, Known>(KNOWN_MAX)

  constructor(clock: Clock, index: FileIndex) {
    this.#clock = clock
    this.#index = index
  }

  /** Returns the command's toolchain, as of the index's last refresh. Throws LocalOnly. */
  async of(
    context: Pick<Context, 'cwd' | 'env'>,
    command: CompileCommand,
    options: ProbeOptions,
  ): Promise<Toolchain> {
    const { cache, settings, prober } = options
    const { cwd, env } = context
    const { program, language, toolchainOptions } = command
    const path = env['PATH'] ?? '/usr/bin:/bin'
    const isTied = toolchainDependsOnCwd(command, env)
    const key = JSON.stringify([
      [program, language, toolchainOptions, splitsDwarf(command), convertsCharsets(command)],
      [command.plugins, isTied && cwd, VARIABLES.map((name) => env[name]), settings.directory],
      prober?.key,
    ])
    // The CPU of `-march=native` and the numbers of inodes hold for one boot. The tracer belongs to an installation.
    const savedKey = (): Digest =>
      sha256(`probe 1 ${packageVersion()} ${import.meta.dirname} ${bootId()} ${key}`)
    const known = this.#known.get(key) ?? restored(cache.get('answer', savedKey()))
    if (known !== undefined && this.#clock.nowMs() < known.untilMs) {
      this.#known.set(key, known)
      const probe = await known.probe
      const { variables, env: probed } = probe.toolchain
      if (this.#holds(known, probe) && variables.every((name) => env[name] === probed[name]))
        return probe.toolchain
      // Another compile may have started the next probe meanwhile.
      if (this.#known.get(key) !== known) return await this.of(context, command, options)
    }
    const found = locate(program, { path, cwd })
    const run = async (): Promise<Probe> => {
      const tracer = await findTracer(settings.directory, prober?.tracer)
      const probed = await (prober?.probe(found, tracer) ??
        probeToolchain({ cwd, env }, command, { found, tracer }))
      const toolchain = withCheck(
        probed.mayLoadPlugins
          ? { ...probed, tracer: await findTracer(settings.directory, PLUGIN_TRACER) }
          : probed,
      )
      const paths = watchedPathsOf(toolchain, { cwd, path, isTied })
      await this.#index.refresh()
      const probe = { toolchain, ...paths, stamp: this.#stampOf(paths) }
      const isSettled = this.#index.nodesAt(paths.watched).every((node) => node?.isRacy !== true)
      if (toolchain.isWrapper) return probe
      asked.untilMs = isSettled ? Infinity : this.#clock.nowMs() + UNSETTLED_MS
      if (isSettled) cache.set('answer', savedKey(), Buffer.from(JSON.stringify(probe)))
      return probe
    }
    const asked: Known = { probe: run(), untilMs: this.#clock.nowMs() + DOUBTFUL_MS }
    this.#known.setNewest(key, asked)
    return (await asked.probe).toolchain
  }

  /** A probe has looked at hundreds of paths, but these lead through few directories. */
  #holds(known: Known, probe: Probe): boolean {
    const timesOf = (files: readonly FileNode[]): string =>
      files.map(({ inode, changedAtMs }) => `${inode}:${changedAtMs}`).join()
    const { held } = known
    if (held && this.#index.isCurrent(held.walks) && timesOf(held.files) === held.times) return true
    let stamp = ''
    const walks = this.#index.record(() => (stamp = this.#stampOf(probe)))
    const files = this.#index.nodesAt(probe.watched).filter((node) => node !== undefined)
    if (stamp === probe.stamp) known.held = { walks, files, times: timesOf(files) }
    return stamp === probe.stamp
  }

  #stampOf({ watched, sought }: Pick<Probe, 'watched' | 'sought'>): string {
    const places = this.#index.nodesAt(sought).map((node) => node?.path)
    return `${this.#index.stampOf(watched)} ${places.join()}`
  }
}

function restored(bytes: Buffer | undefined): Known | undefined {
  const saved = SavedProbe.parse(JSON.parse(bytes?.toString() ?? 'null'))
  if (saved === null) return undefined
  const probe = { ...saved, toolchain: withCheck(saved.toolchain) }
  return { probe: Promise.resolve(probe), untilMs: Infinity }
}

/** The files of a toolchain, with the links and directories on the way to them. */
export function toolchainNodesOf(
  index: FileIndex,
  { paths, named, searchDirectories }: Toolchain,
  { cwd, isTied }: { readonly cwd: string; readonly isTied: boolean },
): Set<FileNode> {
  const passed: FileNode[] = []
  const searched = searchDirectories.filter((one) => isTied || one.startsWith('/'))
  for (const path of [...paths, ...named, ...searched]) {
    const way: FileNode[] = []
    const node = index.walk(index.root, absolute(path, cwd), way)?.node
    if (node !== undefined) passed.push(...way, node)
  }
  return new Set(passed)
}

const absolute = (path: string, cwd: string): string =>
  path.startsWith('/') ? path : `${cwd}/${path}`

/** Returns the paths to watch, including same-named programs in all PATH directories, which could shadow a tool. */
function watchedPathsOf(
  { paths, watched, sought, named, tracer }: Toolchain,
  { cwd, path, isTied }: { cwd: string; path: string; isTied: boolean },
): Pick<Probe, 'watched' | 'sought'> {
  const directories = path.split(':').map((one) => resolve(cwd, one))
  const names = paths.flatMap((one) => (directories.includes(dirname(one)) ? [basename(one)] : []))
  const rivals = names.flatMap((name) => directories.map((directory) => `${directory}/${name}`))
  const all = (some: readonly string[]): string[] => [
    ...new Set(
      some.filter((one) => isTied || one.startsWith('/')).map((one) => absolute(one, cwd)),
    ),
  ]
  // A directory that an option names may change, but a link on its path must lead to the same place.
  return {
    watched: all([...paths, ...watched, tracer, ...rivals]),
    sought: all([...sought, ...named]),
  }
}

function locate(program: string, where: { readonly path: string; readonly cwd: string }): string {
  try {
    return findProgram(program, where)
  } catch (error) {
    throw new LocalOnly(because('cannotRun', program), { cause: error })
  }
}

/** Whether the working directory decides which programs or which system headers a command gets. */
export function toolchainDependsOnCwd(
  { program, toolchainPaths, plugins, options }: CompileCommand,
  env: Context['env'],
): boolean {
  const paths = [
    ...[program, ...plugins].filter((one) => one.includes('/')),
    ...options.flatMap((option) => /^-iplugindir=(.*)/s.exec(option)?.[1] ?? []),
    ...toolchainPaths,
    ...prefixesIn(env),
    ...(env['PATH']?.split(':') ?? []),
  ]
  return paths.some((path) => !path.startsWith('/'))
}
