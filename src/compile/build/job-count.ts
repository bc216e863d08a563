/**
 * Computes the job count of a build under `mesh with`. A tool gets it if it is parallel by itself, or if the user has
 * asked for parallel jobs without a number. Any other tool runs as it does alone.
 */
import { availableParallelism } from 'node:os'
import { basename } from 'node:path'
import type { Context } from '../../client/invocation/context.ts'
import {
  buildsWithCmake,
  cmakeJobOptionsOf,
  CTEST,
  filledVariablesOf,
  isPackageBuild,
  MAKE,
  SCONS,
  sconsJobOptionsOf,
  splitAtDashes,
  withFilledOptions,
} from '../tools/bare-jobs.ts'
import { makeJobsOf, withMakeFlags, withoutJobOptions } from '../tools/make-command.ts'
import { findPreset } from '../tools/presets.ts'
import type { SerialTool } from './serial-tools.ts'
import { isTidyRunner, takesTidyJobs } from '../tools/tidy-programs.ts'
import { isWaf, NINJA } from './build-directory.ts'

type Env = Context['env']

/** The variable with the job count, for the build tools that a script starts. */
export const JOBS_ENV = 'MESH_JOBS'
/** The count for a sub-make, which is lower below a make that bypasses mesh: see cli/warm/client/make-jobs.c. */
const MAKE_JOBS_ENV = 'MESH_MAKE_JOBS'
/** For each worker CPU, one job runs, one is in transit, and two wait, so that the longest can start first. */
const JOBS_PER_MESH_CPU = 4
/** Cap per local CPU, because generators and tests run locally and share the build tool's job limit. */
const JOBS_PER_LOCAL_CPU_MAX = 32
const JOB_COUNT = /(?:^|\s)(?:-[a-zA-Z]*j|--jobs|--parallel)(?:[= ]?(\d{1,9}))?(?=\s|$)/g

export const jobCountFor = (meshCpus: number, localCpus = availableParallelism()): number =>
  Math.min(meshCpus * JOBS_PER_MESH_CPU + localCpus, localCpus * JOBS_PER_LOCAL_CPU_MAX)

/** A harness starts its longest tests first, so it needs only half as many that wait for a worker. */
export const testJobsOf = (jobs: number, localCpus = availableParallelism()): number =>
  Math.ceil((jobs + localCpus) / 2)

/** An option would override the count in samurai's variable. */
const takesNinjaJobs = (name: string, { SAMUFLAGS = '' }: Env): boolean =>
  NINJA.test(name) && !(name === 'samu' && SAMUFLAGS.includes('j'))

/** Returns the job count that a command runs with. It is unknown for a script or an SConstruct, which may set its own. */
export function effectiveJobCount(
  [program = '', ...rest]: readonly string[],
  env: Env,
): number | undefined {
  const name = basename(program)
  if (MAKE.test(name)) return [makeJobsOf(rest, env)].find(Number.isFinite)
  const inherited = new Map([
    ['cargo', `-j${env['CARGO_BUILD_JOBS'] ?? ''}`],
    ['cmake', `-j${env['CMAKE_BUILD_PARALLEL_LEVEL'] ?? ''}`],
    ['meson', ''],
    ['scons', ''],
  ]).get(name)
  if (inherited === undefined && !NINJA.test(name) && !isTidyRunner(name)) return undefined
  const options = [...[inherited, ...rest].join(' ').matchAll(JOB_COUNT)]
  return Number(options.at(-1)?.[1]) || undefined
}

export interface ToolCommand {
  readonly words: readonly string[]
  readonly env: Env
}

export interface ToolPlace {
  readonly cwd: string
  /** The program that `cmake --build` starts. */
  readonly makeProgram?: string | undefined
}

const isDebianRules = (words: readonly string[]): boolean =>
  words.slice(0, 2).some((word) => /(?:^|\/)debian\/rules$/.test(word))

const hasDebianJobs = ({ DEB_BUILD_OPTIONS = '' }: Env): boolean =>
  /(?<!\S)parallel\b/.test(DEB_BUILD_OPTIONS)

const isCmakeWithoutJobs = ({ words, env }: ToolCommand, cwd: string): boolean =>
  buildsWithCmake(words) &&
  cmakeJobOptionsOf(words).length === 0 &&
  env['CMAKE_BUILD_PARALLEL_LEVEL'] === undefined &&
  findPreset({ cwd, env }, 'build', words)?.hasJobs !== true

/** Returns the build tool of a command if it runs one job at a time, unless the project's own files say otherwise. */
export function findSerialTool(
  command: ToolCommand,
  { cwd, makeProgram = '' }: ToolPlace,
): SerialTool | undefined {
  const { words, env } = command
  const [name, rest] = [basename(words[0] ?? ''), words.slice(1)]
  if (MAKE.test(name)) return makeJobsOf(rest, env) === undefined ? 'make' : undefined
  if (isDebianRules(words)) return hasDebianJobs(env) ? undefined : 'debian/rules'
  if (SCONS.test(name)) {
    const all = [...(env['SCONSFLAGS'] ?? '').split(/\s+/), ...rest]
    return sconsJobOptionsOf(all).length === 0 ? 'scons' : undefined
  }
  const isSerial =
    MAKE.test(basename(makeProgram)) &&
    isCmakeWithoutJobs(command, cwd) &&
    makeJobsOf(splitAtDashes(words)[1].slice(1), env) === undefined
  return isSerial ? 'cmake --build' : undefined
}

/** Whether a command of ctest has a count, leaves it to mesh, or runs one test at a time. */
export function ctestJobsOf({ words, env }: ToolCommand, cwd: string): 'own' | 'open' | 'none' {
  const option = cmakeJobOptionsOf(words).at(-1)
  if (option !== undefined) return option.value === undefined ? 'open' : 'own'
  if (findPreset({ cwd, env }, 'test', words)?.hasJobs === true) return 'own'
  const variable = env['CTEST_PARALLEL_LEVEL']?.trim()
  return variable === undefined ? 'none' : variable === '' ? 'open' : 'own'
}

/** Gives the count to each `-j` and variable without a number. */
export const withFilledJobs = (
  { words, env }: ToolCommand,
  jobs: number,
  { makeProgram }: ToolPlace,
): ToolCommand => ({
  words: withFilledOptions(words, jobs, makeProgram),
  env: { ...env, ...filledVariablesOf(env, jobs), [MAKE_JOBS_ENV]: String(jobs) },
})

/** The user's own option comes later and wins. A variable would also reach the makefiles of a sub-build. */
function withJobOption({ words, env }: ToolCommand, jobs: number): ToolCommand {
  const isMeson = basename(words[0] ?? '') === 'meson'
  const at = buildsWithCmake(words) ? splitAtDashes(words)[0].length : isMeson ? 2 : 1
  return { words: words.toSpliced(at, 0, `-j${jobs}`), env }
}

/** Like `withFilledJobs`, and adds the option to a tool that is parallel by itself. */
export function withToolJobs(given: ToolCommand, jobs: number, place: ToolPlace): ToolCommand {
  const command = withFilledJobs(given, jobs, place)
  const { words, env } = command
  const name = basename(words[0] ?? '')
  const isParallel =
    takesNinjaJobs(name, env) ||
    takesTidyJobs(words) ||
    (name === 'meson' && words[1] === 'compile') ||
    (takesNinjaJobs(basename(place.makeProgram ?? ''), env) &&
      isCmakeWithoutJobs(command, place.cwd))
  return isParallel ? withJobOption(command, jobs) : command
}

interface JobCountOptions extends ToolPlace {
  /** Whether cargo has a count in a place which a variable would override. */
  readonly skipsCargo?: boolean
  /** Whether the user has given the count to mesh, and so has asked that the command be parallel. */
  readonly isGiven?: boolean
  /** The option that names a jobserver for the command, which is a make that can take one. */
  readonly jobserver?: { readonly option: string; readonly jobs: number } | undefined
}

/** Adds the job count to the command of `mesh with` and its environment, unless the user has set one. */
export function withJobCount(
  given: ToolCommand,
  jobs: number,
  options: JobCountOptions,
): ToolCommand {
  const { cwd, skipsCargo, isGiven = false, jobserver } = options
  const [program = '', ...rest] = given.words
  const { DEB_BUILD_OPTIONS = '' } = given.env
  const asks = isGiven && findSerialTool(given, options)
  // dpkg-buildpackage sets this option by itself, and debian/rules passes it on to the steps that can take it.
  const takesDebianJobs = isPackageBuild(given.words) || asks === 'debian/rules'
  const env = {
    ...(isWaf(given.words) && { JOBS: String(jobs) }),
    ...(!skipsCargo && { CARGO_BUILD_JOBS: String(jobserver?.jobs ?? jobs) }),
    ...given.env,
    ...(takesDebianJobs &&
      !hasDebianJobs(given.env) && {
        DEB_BUILD_OPTIONS: `${DEB_BUILD_OPTIONS} parallel=${jobs}`.trim(),
      }),
  }
  if (jobserver !== undefined) {
    const forMake = `-j${jobserver.jobs} ${jobserver.option}`
    const words = [program, ...withoutJobOptions(rest)]
    const MAKEFLAGS = withMakeFlags(given.env['MAKEFLAGS'] ?? '', forMake)
    return withFilledJobs({ words, env: { ...env, MAKEFLAGS } }, jobs, options)
  }
  if (CTEST.test(basename(program))) {
    // Only `--tests` takes the tests off this machine, and then gives ctest another count.
    const count = isGiven ? jobs : jobCountFor(0)
    const request = ctestJobsOf(given, cwd)
    const command = { words: withFilledOptions(given.words, count), env }
    const lacksOption = cmakeJobOptionsOf(given.words).length === 0
    return lacksOption && (request === 'open' || (request === 'none' && isGiven))
      ? withJobOption(command, count)
      : command
  }
  const command = withToolJobs({ words: given.words, env }, jobs, options)
  return asks && !takesDebianJobs ? withJobOption(command, jobs) : command
}
