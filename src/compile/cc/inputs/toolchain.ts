/**
 * Probes a compiler for the programs that its driver runs, their libraries, and its header search path. A worker gets
 * exactly these files, at the same paths.
 */
import { existsSync, realpathSync } from 'node:fs'
import { dirname, join, resolve } from 'node:path'
import { readElf } from '../../../formats/elf.ts'
import { findOnPath } from '../../../io/fs/find-program.ts'
import { readdirOrEmptySync } from '../../../io/fs/readdir-or-empty.ts'
import type { Context } from '../../../client/invocation/context.ts'
import type { CompileCommand } from '../command/compile-command.ts'
import { LocalOnly } from '../../local/local-only.ts'
import { because } from '../../local/local-reason.ts'
import { runCompiler, type CompilerOutput } from '../../local/run-compiler.ts'
import { parseTrace, cacheKeyVariables } from '../../trace/trace.ts'
import { runTraced } from '../../trace/tracer.ts'
import { commandLinesOf, impliedBy, matchesIn, readDriverReport } from './driver-report.ts'
import { charsetModulesOf, convertsCharsets, findPlugins } from './loaded-libraries.ts'
import { resolveNativeCpu, type NativeCpu } from './native-cpu.ts'
import type { CompilerDefaults } from './find-inputs.ts'
import { findJobPrograms, loads, SCRIPT_PATH } from '../../inputs/program-files.ts'

/** Names that a driver looks for below a prefix of `-B` or `COMPILER_PATH`. */
const BELOW_PREFIX = ['as', 'cc1', 'cc1plus', 'objcopy', 'specs', 'include']
const UTF8_LOCALE = '/usr/lib/locale/C.utf8'
/** An invalid source whose error message reveals the language and quotation marks of diagnostics. */
const FAULTY_SOURCE = 'int a = b;\n'

type Locale = Readonly<Record<string, string>>

export interface ProbedToolchain extends CompilerDefaults {
  /** The command's program, as a job names it. */
  readonly program: string
  readonly major: number
  /** The variables that give a job the messages of this machine, and those that most jobs have. */
  readonly locales: { readonly own: Locale; readonly usual: Locale }
  /** Files and directories to send, as the programs name them. */
  readonly paths: readonly string[]
  /** Paths that options name. They are sent too, but a directory among them may change freely. */
  readonly named: readonly string[]
  /** Paths watched for changes, because their contents affect the compiler driver's behaviour. */
  readonly watched: readonly string[]
  /** Paths that the driver or the dynamic loader has looked for. Only where they lead is watched. */
  readonly sought: readonly string[]
  readonly plugins: readonly string[]
  readonly mayLoadPlugins: boolean
  /** The replacement for the command's `-march=native`, if it has the option and there is one. */
  readonly nativeCpu: NativeCpu | undefined
  /** Whether a specs or configuration file asks for this machine's CPU. */
  readonly isConfiguredNative: boolean
  readonly tracer: string
  readonly variables: readonly string[]
  /** Environment variables for a remote job, except for its locale. */
  readonly env: Readonly<Record<string, string>>
  /** Whether the program or one of its passes is a wrapper, which may read unknown files or variables. */
  readonly isWrapper: boolean
  /** Whether remote diagnostics match those of the local compiler, which may be translated. */
  readonly hasSameMessages: boolean
  readonly knowsSourceDateEpoch: boolean
  /** A dry-run compiler command for a worker, and what `commandLinesOf` makes of its output on this machine. */
  readonly check: { readonly words: readonly string[]; readonly expected: string }
}

export interface Toolchain extends ProbedToolchain {
  readonly check: ProbedToolchain['check'] & { accepts(stderr: string): boolean }
}

type Where = Pick<Context, 'cwd' | 'env'>

/** Probes the command's compiler, whose resolved path is `found`. Throws LocalOnly. */
export async function probeToolchain(
  { cwd, env }: Where,
  command: CompileCommand,
  { found, tracer }: { readonly found: string; readonly tracer: string },
): Promise<ProbedToolchain> {
  const { program, toolchainOptions, language } = command
  const driver = [program, ...toolchainOptions]
  // Unset NO_COLOR to match remote jobs, because it changes the subcommands that the clang driver runs.
  const plain = { cwd, env: { ...env, LC_ALL: 'C', NO_COLOR: undefined } }
  const textOf = (printed: CompilerOutput | undefined): string => {
    if (printed?.code !== 0) throw new LocalOnly(because('compilerProbeFailed', program))
    return `${printed.stdout.toString()}${printed.stderr.toString()}`
  }
  const ask = async (words: readonly string[]): Promise<string> =>
    textOf(await runCompiler(plain, words))
  const empty = ['-x', language, '/dev/null', '-o', '/dev/null']
  const checkWords = [...driver, '-###', '-S', ...empty]
  const [traced, planned, faulty, surveyed] = await Promise.all([
    runTraced(plain, [...driver, '-v', '-c', ...empty], { tracer, source: '/dev/null' }),
    ask(checkWords),
    runCompiler({ cwd, env }, [...driver, '-fsyntax-only', '-x', 'c', '-'], FAULTY_SOURCE),
    // No argument equals this source, so the tracer also logs the driver's search for its programs and specs.
    runTraced(plain, [...driver, '-###', '--compile', ...empty], { tracer, source: '<none>' }),
  ])
  const survey = parseTrace(surveyed?.trace ?? '')
  const verbose = textOf(traced)
  const trace = parseTrace(traced?.trace ?? Buffer.alloc(0))
  const variables = cacheKeyVariables(trace).toSorted()
  const isClang = /clang version \d/.test(verbose)
  const report = readDriverReport(verbose, cwd)
  if (report === undefined) throw new LocalOnly(because('unknownCompiler', program))
  const { major, searchList, configuration } = report
  const matches = (pattern: RegExp, text = verbose): string[] => matchesIn(text, pattern)

  const path = env['PATH'] ?? SCRIPT_PATH
  const locate = (name: string): string => {
    const located = name.includes('/') ? resolve(cwd, name) : findOnPath(name, path)
    if (located === undefined) throw new LocalOnly(because('missingPass', program, name))
    return located
  }
  const passes = matches(/^ "?([^\s"(]+)"? +-/gm, verbose.replace(searchList, ''))
  if (!isClang && splitsDwarf(command))
    passes.push((await ask([...driver, '-print-prog-name=objcopy'])).trim())
  const [realDriver = program] = isClang ? passes : matches(/^COLLECT_GCC=(.*)$/gm)
  // With /bin before /usr/bin in PATH, gcc is the same program and names the same headers. clang does not.
  const isAlias = !isClang && !verbose.includes('/bin/../') && realpathSync('/bin') === '/usr/bin'
  const usual = (one: string): string => (isAlias ? one.replace(/^\/bin(?=\/|$)/, '/usr/bin') : one)
  const compilers = [found, ...[realDriver, ...passes].map(locate)].map(usual)
  const untraceable = trace.read.includes('/dev/null')
    ? compilers.find((one) => !loads(one, tracer))
    : program
  if (untraceable !== undefined) throw new LocalOnly(because('untraceableProgram', untraceable))
  const asGiven = commandLinesOf(planned)
  const plugins = await findPlugins(
    command,
    asGiven,
    isClang ? undefined : async () => (await ask([...driver, '-print-file-name=plugin'])).trim(),
  )
  // A spec may load a plug-in only under an option that the probe does not have.
  const loadable = [
    ...plugins,
    ...matches(/-fplugin=([^\s};]*\/[^\s};]+)/g, [...configuration.values()].join('\n')),
  ]
  const programs = findJobPrograms(
    compilers,
    loadable.map((one) => resolve(cwd, one)).filter((one) => existsSync(one)),
    env,
  )
  const nativeCpu = await resolveNativeCpu(command, {
    isClang,
    planned: asGiven,
    planWith: async (words) => commandLinesOf(await ask([...checkWords, ...words])),
    dumpSpecs: () => ask([program, '-dumpspecs']),
  })
  const prefixes = [...command.programPrefixes, ...prefixesIn(env)]

  const quotation = /error: (?:use of undeclared identifier )?(['‘])b['’]/.exec(
    faulty?.stderr.toString() ?? '',
  )?.[1]
  const isUtf8 = quotation === '‘'
  const hasLocale = !isClang && readdirOrEmptySync(UTF8_LOCALE).length > 0
  const directories = new Set(compilers.map((one) => dirname(one)))
  const expected = nativeCpu?.planned ?? asGiven
  return {
    program: usual(program),
    major,
    locales: {
      own: {
        LC_ALL: isUtf8 && hasLocale ? 'C.UTF-8' : 'C',
        // LANG=C makes gcc 14 and newer draw the diagrams in their diagnostics in ASCII.
        ...(env['LANG'] === 'C' && trace.variables.includes('LANG') && !isClang && { LANG: 'C' }),
      },
      usual: { LC_ALL: hasLocale ? 'C.UTF-8' : 'C' },
    },
    isClang,
    plugins,
    mayLoadPlugins: loadable.length > 0,
    nativeCpu,
    isConfiguredNative: report.isConfiguredNative,
    searchDirectories: report.searchDirectories,
    ...impliedBy(expected),
    paths: [
      ...programs.paths,
      ...configuration.keys(),
      // The driver reaches these by their own spellings, which may pass through other directories.
      ...[program, ...passes].filter((one) => /^[^/].*\/|\/\.\.\//.test(one)),
      ...loadable,
      ...(convertsCharsets(command) ? charsetModulesOf(programs.paths) : []),
      ...report.paths,
      ...(hasLocale ? localeFiles() : []),
    ],
    named: [...command.toolchainPaths, ...prefixes],
    sought: [...survey.found, ...survey.missing, ...programs.rivals],
    watched: [
      ...[...survey.read, ...survey.listed, '/etc/ld.so.cache', UTF8_LOCALE, ...report.watched],
      ...prefixes.flatMap((one) => BELOW_PREFIX.flatMap((name) => [one + name, `${one}/${name}`])),
    ],
    tracer,
    variables,
    env: {
      PATH: [
        ...new Set([
          ...path
            .split(':')
            .map(usual)
            .filter((one) => directories.has(resolve(cwd, one))),
          ...SCRIPT_PATH.split(':'),
        ]),
      ].join(':'),
      ...programs.env,
      ...Object.fromEntries(
        variables.flatMap((name) => (env[name] === undefined ? [] : [[name, env[name]]])),
      ),
    },
    isWrapper:
      compilers.some((one) => readElf(one) === undefined) ||
      realpathSync(found) !== realpathSync(locate(realDriver)),
    hasSameMessages: quotation !== undefined && (hasLocale || !isUtf8),
    knowsSourceDateEpoch: major >= (isClang ? 16 : 7),
    check: {
      words: [usual(program), ...checkWords.slice(1), ...(nativeCpu?.words ?? [])],
      expected,
    },
  }
}

export const splitsDwarf = ({ options }: CompileCommand): boolean =>
  options.some((option) => option.startsWith('-gsplit-dwarf'))

/** Returns the prefixes that variables add to those of `-B`. */
export const prefixesIn = (env: Where['env']): string[] =>
  ['COMPILER_PATH', 'GCC_EXEC_PREFIX'].flatMap((name) => env[name]?.split(':') ?? [])

/** Adds what JSON cannot hold to a probe's result. */
export const withCheck = (probed: ProbedToolchain): Toolchain => ({
  ...probed,
  check: { ...probed.check, accepts: (stderr) => commandLinesOf(stderr) === probed.check.expected },
})

const localeFiles = (): string[] =>
  readdirOrEmptySync(UTF8_LOCALE).map((name) =>
    join(UTF8_LOCALE, name, name === 'LC_MESSAGES' ? 'SYS_LC_MESSAGES' : ''),
  )
