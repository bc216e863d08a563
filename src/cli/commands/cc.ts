/** `mesh cc`: runs a compiler on the mesh, with a cache on this machine. Anything but a compile runs here unchanged. */
import { basename, resolve } from 'node:path'
import { MeshError } from '../../base/errors.ts'
import { formatSize } from '../../base/units.ts'
import { BuildLog, latestBuild, loggedReason } from '../../compile/build/build-log.ts'
import { findEnclosingBuild } from '../../compile/build/identity.ts'
import { findWrapper, settingsEnvOf } from '../../compile/build/wrapper.ts'
import { parseCompileCommand } from '../../compile/cc/command/compile-command.ts'
import { expandResponseFiles } from '../../compile/cc/command/response-files.ts'
import { prefixMapOf } from '../../compile/cc/command/prefix-map.ts'
import { isNestedTool, runNestedTool } from '../../compile/cc/nested-tools.ts'
import { CcCompile } from '../../compile/cc/compile.ts'
import { allowFallback, sourceAmong } from '../../compile/driver/fallback.ts'
import { compile, runOriginal } from '../../compile/driver/compile.ts'
import { LocalCache } from '../../compile/job/local-cache.ts'
import { withUsableCache } from '../../compile/local/cache-directory.ts'
import { because } from '../../compile/local/local-reason.ts'
import { settingsOf } from '../../compile/local/settings.ts'
import { RustCompile } from '../../compile/rust/compile.ts'
import { parseRustCommand, type RustCommand } from '../../compile/rust/inputs/command.ts'
import { remappingsOf } from '../../compile/rust/job/remap.ts'
import { isWrappedTest, runTest } from '../../compile/testing/run-test.ts'
import { TidyCheck } from '../../compile/tidy/check.ts'
import { parseTidyCommand, type TidyCommand } from '../../compile/tidy/command.ts'
import { distributorOptionsFor } from '../../compile/lto/distributor-options.ts'
import { findReplacedWrapper } from '../../compile/tools/own-settings.ts'
import { statsLines } from '../../compile/build/stats.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { isCompilerWrapper, skipStandIn } from '../../compile/cc/launchers.ts'

const CACHE = /(?:^|\/)s?ccache$/
const INPUT = /\.(?:o|obj|lo|a|so|c|cc|cpp|cxx|s|f|for|f\d\d)$|^@/i
/** Such a command is short, or may be part of a pipeline whose other end holds the CPU. */
const NOT_QUEUED = /^(?:-|-E|-MM?|-###|\/(?:dev|proc)\/.*)$/
/** A file that only the caller can open. Macros and prefix maps merely record such a path. */
const OF_CALLER =
  /^-$|^(?!-D|-f\w+-(?:prefix-map|compilation-dir)|--remap-path-prefix)(?:.*=|@)?\/(?:dev\/(?:fd|std)|proc\/self)/s
const STATS_ROWS_MAX = 10

export async function cc(context: Context, args: Arguments): Promise<number> {
  if (args.flag('stats') || args.flag('clear')) return await manage(context, args)
  const given = args.operands
  if (given.length === 0)
    throw new MeshError('MESH0002', 'mesh cc: COMPILER [ARG]... is missing', {
      hints: ['mesh cc --help'],
    })
  try {
    return await dispatch(context, args)
  } catch (error) {
    context.gone?.throwIfAborted()
    const source = sourceAmong(given)
    await allowFallback({ context, settings: settingsOf(settingsEnvOf(context)), source }, error)
    return await runOriginal(context, given)
  }
}

/** Whether a command links, or compiles with a compiler that mesh does not know. */
export const needsCpu = ([, ...rest]: readonly string[]): boolean =>
  rest.some((word) => INPUT.test(word)) && !rest.some((word) => NOT_QUEUED.test(word))

async function dispatch(context: Context, args: Arguments): Promise<number> {
  const given = args.operands
  if (isWrappedTest(given)) return await runTest(context, args, given)
  if (isNestedTool(given, context.env)) return await runNestedTool(context, given)
  const wrapper = findReplacedWrapper(context)
  if (wrapper !== undefined)
    return await runOriginal(context, [
      '/usr/bin/env',
      `RUSTC_WRAPPER=${wrapper}`,
      wrapper,
      ...given,
    ])
  // Drop a ccache or sccache prefix, since mesh's cache replaces it.
  const [program = '', ...rest] = CACHE.test(given[0] ?? '') ? given.slice(1) : given
  const words = [skipStandIn(program, context.env), ...rest]
  if (isCompilerWrapper(words[0] ?? '', context.env)) return await context.become(words)
  if (context.gone !== undefined && rest.some((word) => OF_CALLER.test(word))) {
    await recordCompileInCaller(context, words)
    return await context.become(given)
  }
  const crate = parseRustCommand(words)
  if (crate !== undefined) return await compileCrate(context, args, words, crate)
  const check = parseTidyCommand(words)
  if (check !== undefined) return await runCheck(context, args, words, check)
  const expanded = expandResponseFiles(words, context.cwd)
  const asGiven = expanded && parseCompileCommand(expanded.words, context.cwd)
  if (expanded === undefined || asGiven === undefined) {
    recordOtherCall(context)
    const all = [
      ...given,
      ...(await distributorOptionsFor(context, expanded?.words ?? words, words)),
    ]
    return await (needsCpu(words) ? runOriginal(context, all) : context.become(all))
  }
  const map = await prefixMapOf(context, asGiven)
  const command = (map && parseCompileCommand(map.addTo(expanded.words), context.cwd)) ?? asGiven
  const request = {
    command,
    words: map?.addTo(words) ?? words,
    responseFiles: expanded.files,
    prefixMap: map,
  }
  return await compile(context, args, {
    words: request.words,
    source: command.source,
    object: [command.object, command.source].map((path) => resolve(context.cwd, path)).join('\0'),
    mappings: map?.mappings ?? [],
    open: (deps) => new CcCompile({ ...deps, ...request }),
  })
}

function compileCrate(
  context: Context,
  args: Arguments,
  given: readonly string[],
  asGiven: RustCommand,
): Promise<number> {
  const mappings = remappingsOf(context, asGiven, findWrapper(context)?.cwd)
  const words = [...given, ...mappings.map(({ from, to }) => `--remap-path-prefix=${from}=${to}`)]
  const command = parseRustCommand(words) ?? asGiven
  return compile(context, args, {
    words,
    mappings,
    source: command.source,
    name: `${context.env['CARGO_PKG_NAME'] ?? command.stem} (${basename(command.source)})`,
    open: (deps) => new RustCompile({ ...deps, command }),
  })
}

function runCheck(
  context: Context,
  args: Arguments,
  words: readonly string[],
  command: TidyCommand,
): Promise<number> {
  const sources = command.sources.map((path) => resolve(context.cwd, path))
  return compile(context, args, {
    words,
    kind: 'check',
    source: command.sources[0],
    object: ['clang-tidy', context.cwd, ...sources].join('\0'),
    open: (deps) => new TidyCheck(deps, command),
  })
}

/** A probe, a link or a compile of Fortran shows `mesh with` that the build does not bypass its launchers. */
function recordOtherCall(context: Context): void {
  if (findWrapper(context) === undefined) return
  const { directory } = settingsOf(settingsEnvOf(context))
  new BuildLog(directory, findEnclosingBuild(context).id).touch()
}

async function recordCompileInCaller(context: Context, words: readonly string[]): Promise<void> {
  const command = parseRustCommand(words) ?? parseCompileCommand(words, context.cwd)
  if (command === undefined) return
  const { settings } = await withUsableCache(context, settingsOf(settingsEnvOf(context)))
  const { id, name } = findEnclosingBuild(context)
  const log = new BuildLog(settings.directory, id)
  if (!log.hasBegun) log.begin(name)
  log.add({
    file: command.source,
    outcome: 'local',
    ...loggedReason(because('namesStream')),
    atWallMs: context.clock.wallMs(),
  })
}

async function manage(context: Context, args: Arguments): Promise<number> {
  const { stdout } = context
  if (args.operands.length > 0)
    throw new MeshError('MESH0002', 'mesh cc: --stats and --clear take no compiler')
  const settings = settingsOf(settingsEnvOf(context))
  const cache = new LocalCache(context, settings)
  if (args.flag('clear')) cache.clear()
  const build = (args.flag('stats') ? latestBuild(settings.directory) : undefined)?.stats() ?? null
  const usage = { directory: settings.directory, ...(await cache.usage()) }
  if (args.flag('json')) {
    await printJson(stdout, { v: 1, build, cache: usage })
    return 0
  }
  const options = { style: stdout.style, width: stdout.columns() }
  await printLines(stdout, [
    ...(build === null ? [] : [...statsLines(build, options, STATS_ROWS_MAX), '']),
    `local cache: ${formatSize(usage.bytes)} of ${formatSize(usage.bytesMax)} in ${usage.directory}`,
  ])
  return 0
}
