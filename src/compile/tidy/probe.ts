/** Probes clang-tidy for its libraries and its header search path, by a check of an empty source. */
import { mkdtempDisposableSync, writeFileSync } from 'node:fs'
import { extname, join, resolve } from 'node:path'
import type { Context } from '../../client/invocation/context.ts'
import { readElf } from '../../formats/elf.ts'
import { TIDY_TRACER } from '../../install/tracers.ts'
import { toolchainWordsOf } from '../cc/command/compile-command.ts'
import { commandLinesOf, impliedBy, readDriverReport } from '../cc/inputs/driver-report.ts'
import type { ProbedToolchain } from '../cc/inputs/toolchain.ts'
import type { Prober } from '../cc/inputs/toolchains.ts'
import { findJobPrograms, loads, SCRIPT_PATH } from '../inputs/program-files.ts'
import { LocalOnly } from '../local/local-only.ts'
import { because } from '../local/local-reason.ts'
import { cacheKeyVariables, parseTrace } from '../trace/trace.ts'
import { runTraced } from '../trace/tracer.ts'
import { DATABASE } from './database.ts'
import type { ParsedUnit } from './unit.ts'

/** The directory in a job for the files of a probe and for exported fixes. */
export const JOB_DIRECTORY = '/.mesh-tidy'
/** Each version has this check, and refuses to run without any. */
const ANY_CHECK = '--checks=-*,misc-unused-alias-decls'

interface Probe {
  readonly words: readonly string[]
  /** The contents of each file, by its path. */
  readonly files: ReadonlyMap<string, string>
}

/** Returns a check whose driver finds the same installation and headers as that of the unit. Its files are in `place`. */
export function probeOf(unit: ParsedUnit, { cwd, place }: { cwd: string; place: string }): Probe {
  const { command, compiler, before, after, isFixed } = unit
  const file = `${place}/probe${extname(command.source)}`
  const { language, form } = command
  const suffix = { source: '', header: '-header', preprocessed: '-cpp-output' }[form]
  const hasLanguage = [...before, ...after].some((word) => word.startsWith('-x'))
  const options = [
    ...toolchainWordsOf(after),
    ...(hasLanguage ? ['-x', language + suffix] : []),
    '-v',
  ]
  const words = [
    ...['--config={}', ANY_CHECK, file],
    ...toolchainWordsOf(before).map((word) => `--extra-arg-before=${word}`),
  ]
  const files = new Map([[file, '']])
  if (isFixed) return { words: [...words, '--', ...options], files }
  const entry = { directory: cwd, file, arguments: [...compiler, ...options, '-c', file] }
  return { words, files: files.set(`${place}/${DATABASE}`, JSON.stringify([entry])) }
}

/** `cwd` is the unit's directory if the toolchain depends on it, and otherwise `/`. */
export function proberOf(unit: ParsedUnit, where: Pick<Context, 'cwd' | 'env'>): Prober {
  const { words, files } = probeOf(unit, { cwd: where.cwd, place: JOB_DIRECTORY })
  return {
    key: [where.cwd, words, ...files.values()],
    tracer: TIDY_TRACER,
    probe: (program, tracer) => probeTidy(unit, where, { program, tracer }),
  }
}

async function probeTidy(
  unit: ParsedUnit,
  { cwd, env }: Pick<Context, 'cwd' | 'env'>,
  { program, tracer }: { readonly program: string; readonly tracer: string },
): Promise<ProbedToolchain> {
  if (readElf(program) === undefined) throw new LocalOnly(because('tidyWrapper', program))
  if (!loads(program, tracer)) throw new LocalOnly(because('untraceableProgram', program))
  using scratch = mkdtempDisposableSync(join(resolve(env['TMPDIR'] || '/tmp'), 'mesh-cc-'))
  const { words, files } = probeOf(unit, { cwd, place: scratch.path })
  for (const [path, text] of files) writeFileSync(path, text)
  const printed = await runTraced({ cwd, env }, [program, ...words], { tracer, source: '' })
  // For options after `--`, a first driver only sorts them, and may select another installation.
  const drivers = printed?.stderr.toString().split(/^(?=.*clang version \d)/m)
  const verbose = drivers?.at(-1)?.replaceAll(scratch.path, JOB_DIRECTORY) ?? ''
  const expected = commandLinesOf(verbose)
  const report = readDriverReport(verbose, cwd)
  const trace = parseTrace(printed?.trace ?? '')
  if (report === undefined || !trace.read.some((path) => files.has(path)))
    throw new LocalOnly(because('tidyProbeFailed', program))
  const lasting = (paths: readonly string[]): string[] =>
    paths.filter((path) => !path.startsWith(scratch.path))
  const programs = findJobPrograms([program], [], env)
  const variables = cacheKeyVariables(trace).toSorted()
  return {
    program,
    tracer,
    variables,
    major: report.major,
    ...impliedBy(expected),
    searchDirectories: report.searchDirectories,
    isClang: true,
    paths: [...programs.paths, ...report.configuration.keys(), ...report.paths],
    named: unit.command.toolchainPaths,
    sought: lasting([...trace.found, ...trace.missing, ...programs.rivals]),
    watched: lasting([...trace.read, ...trace.listed, '/etc/ld.so.cache', ...report.watched]),
    isConfiguredNative: report.isConfiguredNative,
    env: {
      PATH: SCRIPT_PATH,
      ...programs.env,
      ...Object.fromEntries(
        variables.flatMap((name) => (env[name] === undefined ? [] : [[name, env[name]]])),
      ),
    },
    check: { words: [program, ...probeOf(unit, { cwd, place: JOB_DIRECTORY }).words], expected },
    // clang-tidy has no locales and runs no other program. A command with a plug-in stays local.
    locales: { own: {}, usual: {} },
    hasSameMessages: true,
    knowsSourceDateEpoch: false,
    plugins: [],
    mayLoadPlugins: false,
    nativeCpu: undefined,
    isWrapper: false,
  }
}
