/** Computes the parallelism of a build under `mesh with`, and passes it to the build tool. */
import { availableParallelism } from 'node:os'
import { basename } from 'node:path'
import type { Context } from '../../client/invocation/context.ts'
import { makeJobsOf, withMakeFlags } from '../tools/make-command.ts'
import { hasSeveralGoals, MAKE_OFFER_ENV, makeOfferOf } from '../tools/make-offer.ts'
import { hasPresetJobs } from '../tools/own-settings.ts'
import { isTidyRunner, takesTidyJobs } from '../tools/tidy-programs.ts'
import { isWaf, MAKE, NINJA, type BuildDirectory } from './build-directory.ts'

/** The variable with the job count, for the build tools that a script starts. */
export const JOBS_ENV = 'MESH_JOBS'
/** For each worker CPU, one job runs, one is in transit, and two wait, so that the longest can start first. */
const JOBS_PER_MESH_CPU = 4
/** Cap per local CPU, because generators and tests run locally and share the build tool's job limit. */
const JOBS_PER_LOCAL_CPU_MAX = 32
const JOB_COUNT = /(?:^|\s)(?:-[a-zA-Z]*j|--jobs|--parallel)(?:[= ]?(\d{1,9}))?(?=\s|$)/g
const DEBIAN_BUILD = /(?:^|\/)(?:dpkg-buildpackage|debian\/rules)$/

export const jobCountFor = (meshCpus: number, localCpus = availableParallelism()): number =>
  Math.min(meshCpus * JOBS_PER_MESH_CPU + localCpus, localCpus * JOBS_PER_LOCAL_CPU_MAX)

/** A harness starts its longest tests first, so it needs only half as many that wait for a worker. */
export const testJobsOf = (jobs: number, localCpus = availableParallelism()): number =>
  Math.ceil((jobs + localCpus) / 2)

export const isMakeWithoutJobs = (
  [program = '', ...rest]: readonly string[],
  env: Context['env'],
): boolean => MAKE.test(basename(program)) && makeJobsOf(rest, env) === undefined

/** An option would override the count in samurai's variable. */
export const takesNinjaJobs = (name: string, { SAMUFLAGS = '' }: Context['env']): boolean =>
  NINJA.test(name) && !(name === 'samu' && SAMUFLAGS.includes('j'))

/** Returns the job count that a command runs with. It is unknown for a script or an SConstruct, which may set its own. */
export function effectiveJobCount(
  [program = '', ...rest]: readonly string[],
  env: Context['env'],
): number | undefined {
  const name = basename(program)
  if (MAKE.test(name)) {
    const offered = makeJobsOf([], { MAKEFLAGS: env[MAKE_OFFER_ENV] })
    return [makeJobsOf(rest, env) ?? offered].find(Number.isFinite)
  }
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

interface JobCountOptions {
  /** The tools that have a count in a place which a variable would override. */
  readonly skipsCargo?: boolean
  readonly skipsCmake?: boolean
  /** Whether the count is the user's own, and so overrides that of an SConstruct. */
  readonly isGiven?: boolean
  /** The option that names make's jobserver. */
  readonly jobserver?: string
  /** Whether the command is a make that has no launcher. */
  readonly isBareMake?: boolean
}

/** Adds the job count to a command and its environment, unless the user has set one. */
export function withJobCount(
  words: readonly string[],
  env: Context['env'],
  jobs: number,
  { skipsCargo, skipsCmake, isGiven, jobserver = '', isBareMake }: JobCountOptions = {},
): { readonly words: readonly string[]; readonly env: Context['env'] } {
  const [program = '', ...rest] = words
  const name = basename(program)
  const { DEB_BUILD_OPTIONS = '', MAKEFLAGS = '' } = env
  // debian/rules passes the count on to the steps that can take it. MAKEFLAGS would run its own targets in parallel.
  const isDebian = words.slice(0, 2).some((word) => DEBIAN_BUILD.test(word))
  // Any other command may start a make, which then has only the count of the environment.
  const takesMakeJobs = !isDebian && isMakeWithoutJobs(MAKE.test(name) ? words : ['make'], env)
  const forMake = `-j${jobs} ${jobserver}`.trim()
  const told = {
    ...(isWaf(words) && { JOBS: String(jobs) }),
    ...(!skipsCmake && { CMAKE_BUILD_PARALLEL_LEVEL: String(jobs) }),
    ...(!skipsCargo && { CARGO_BUILD_JOBS: String(jobs) }),
    ...env,
    ...(isDebian &&
      !DEB_BUILD_OPTIONS.includes('parallel=') && {
        DEB_BUILD_OPTIONS: `${DEB_BUILD_OPTIONS} parallel=${jobs}`.trim(),
      }),
    ...(takesMakeJobs && !isBareMake && makeOfferOf(forMake, env)),
    ...(takesMakeJobs &&
      isBareMake &&
      !hasSeveralGoals(rest) && { MAKEFLAGS: withMakeFlags(MAKEFLAGS, forMake) }),
  }
  // These build tools take the job count only as an option. The user's own option comes later and wins.
  if (takesNinjaJobs(name, env) || takesTidyJobs(words) || (name === 'scons' && isGiven))
    return { words: [program, `-j${jobs}`, ...rest], env: told }
  if (name === 'meson' && rest[0] === 'compile')
    return { words: [program, 'compile', `-j${jobs}`, ...rest.slice(1)], env: told }
  return { words, env: told }
}

/** Whether `cmake --build` has a job count from a preset or from make's variables, other than mesh's `ours`. */
export function hasOwnCmakeJobs(
  { cwd, env }: Pick<Context, 'cwd' | 'env'>,
  words: readonly string[],
  { makeProgram = '' }: BuildDirectory,
  ours?: number,
): boolean {
  const ofMake = MAKE.test(basename(makeProgram)) ? makeJobsOf([], env) : undefined
  return (ofMake !== undefined && ofMake !== ours) || hasPresetJobs(cwd, words)
}
