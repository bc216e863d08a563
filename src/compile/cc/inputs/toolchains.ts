/** Caches probed toolchains until one of their files changes. */
import { basename, dirname, resolve } from 'node:path'
import type { Clock } from '../../../base/clock.ts'
import { BoundedMap } from '../../../base/bounded-map.ts'
import { PLUGIN_TRACER } from '../../../install/tracers.ts'
import { findProgram } from '../../../io/fs/find-program.ts'
import type { Context } from '../../../client/invocation/context.ts'
import type { CompileCommand } from '../command/compile-command.ts'
import { LocalOnly } from '../../local/local-only.ts'
import { findTracer } from '../../trace/tracer.ts'
import type { FileIndex, FileNode } from '../../inputs/file-index.ts'
import { convertsCharsets } from './loaded-libraries.ts'
import { probeToolchain, prefixesIn, splitsDwarf, type Toolchain } from './toolchain.ts'

const KNOWN_MAX = 64
/** Lifetime of a probe result. It is limited because new files, such as `specs`, also affect the driver. */
const FRESH_MS = 60_000
const VARIABLES = [
  ...['PATH', 'LD_LIBRARY_PATH', 'LANG', 'LANGUAGE', 'LC_ALL', 'LC_CTYPE', 'LC_MESSAGES'],
  ...['CPATH', 'C_INCLUDE_PATH', 'CPLUS_INCLUDE_PATH', 'COMPILER_PATH', 'GCC_EXEC_PREFIX'],
]

interface Known {
  /** The probe result. `stamp` holds the inodes and change times of the watched files at that time. */
  readonly asked: Promise<{ toolchain: Toolchain; watched: readonly string[]; stamp: string }>
  readonly atMs: number
  /** Whether the probe succeeded and the compiler is not a wrapper. */
  isUsable: boolean
}

export class ToolchainCache {
  readonly #clock: Clock
  readonly #index: FileIndex
  readonly #known = new BoundedMap<string, Known>(KNOWN_MAX)

  constructor(clock: Clock, index: FileIndex) {
    this.#clock = clock
    this.#index = index
  }

  /** Returns the command's toolchain. `mayBeExpired` allows an expired entry with unchanged files. Throws LocalOnly. */
  async of(
    context: Pick<Context, 'cwd' | 'env'>,
    command: CompileCommand,
    { cacheDirectory, mayBeExpired }: { cacheDirectory: string; mayBeExpired: boolean },
  ): Promise<Toolchain> {
    const { cwd, env } = context
    const { program, language, toolchainOptions } = command
    const path = env['PATH'] ?? '/usr/bin:/bin'
    const key = JSON.stringify([
      [
        program,
        language,
        toolchainOptions,
        splitsDwarf(command),
        convertsCharsets(command),
        command.plugins,
      ],
      [toolchainDependsOnCwd(command, env) && cwd, VARIABLES.map((name) => env[name])],
    ])
    let known = this.#known.get(key)
    const isExpired = this.#clock.nowMs() - (known?.atMs ?? 0) >= FRESH_MS
    if (known !== undefined && (!isExpired || (mayBeExpired && known.isUsable))) {
      const { toolchain, watched, stamp } = await known.asked
      const hasSameVariables = toolchain.variables.every(
        (name) => env[name] === toolchain.env[name],
      )
      if (hasSameVariables && this.#stampOf(toolchain, watched, cwd) === stamp)
        return isExpired ? { ...toolchain, isExpired } : toolchain
    }
    const found = locate(program, { path, cwd })
    const asking = findTracer(cacheDirectory).then((tracer) =>
      probeToolchain({ cwd, env }, command, { found, tracer }),
    )
    const asked = asking.then(async (probed) => {
      const toolchain = probed.mayLoadPlugins
        ? { ...probed, tracer: await findTracer(cacheDirectory, PLUGIN_TRACER) }
        : probed
      const watched = watchedPathsOf(toolchain, { cwd, path })
      return { toolchain, watched, stamp: this.#stampOf(toolchain, watched, cwd) }
    })
    known = { asked, atMs: this.#clock.nowMs(), isUsable: false }
    this.#known.setNewest(key, known)
    const { toolchain } = await asked
    known.isUsable = !toolchain.isWrapper
    return toolchain
  }

  /** A directory that an option names may change, but a link on its path must lead to the same place. */
  #stampOf({ named }: Toolchain, watched: readonly string[], cwd: string): string {
    const index = this.#index
    const places = named.map((path) => index.walk(index.root, absolute(path, cwd))?.node.path)
    return `${index.stampOf(watched)} ${places.join()}`
  }

  /** The files of a toolchain, with the links and directories on the way to them. */
  nodesOf(
    { paths, named, searchDirectories }: Toolchain,
    cwd: string,
    isTied: boolean,
  ): Set<FileNode> {
    const passed: FileNode[] = []
    for (const path of [
      ...paths,
      ...named,
      ...searchDirectories.filter((one) => isTied || one.startsWith('/')),
    ]) {
      const way: FileNode[] = []
      const node = this.#index.walk(this.#index.root, absolute(path, cwd), way)?.node
      if (node !== undefined) passed.push(...way, node)
    }
    return new Set(passed)
  }
}

const absolute = (path: string, cwd: string): string =>
  path.startsWith('/') ? path : `${cwd}/${path}`

/** Returns the paths to watch, including same-named programs in all PATH directories, which could shadow a tool. */
function watchedPathsOf(
  { paths, watched, tracer }: Toolchain,
  { cwd, path }: { cwd: string; path: string },
): string[] {
  const directories = path.split(':').map((one) => resolve(cwd, one))
  const names = paths.flatMap((one) => (directories.includes(dirname(one)) ? [basename(one)] : []))
  const rivals = names.flatMap((name) => directories.map((directory) => `${directory}/${name}`))
  return [...new Set([...paths, ...watched, tracer, ...rivals].map((one) => absolute(one, cwd)))]
}

function locate(program: string, where: { readonly path: string; readonly cwd: string }): string {
  try {
    return findProgram(program, where)
  } catch (error) {
    throw new LocalOnly(`${program} cannot be run`, { cause: error })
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
