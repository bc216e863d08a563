/** Computes the parallelism of a build under `mesh with`, and passes it to the build tool. */
import { readFileSync } from 'node:fs'
import { availableParallelism } from 'node:os'
import { basename, dirname, join } from 'node:path'
import * as z from 'zod'
import { parseTomlValue } from '../../formats/toml-value.ts'
import type { Context } from '../../client/invocation/context.ts'
import { isWaf, MAKE } from './build-directory.ts'

/** The variable with the job count, for the build tools that a script starts. */
export const JOBS_ENV = 'MESH_JOBS'
/** For each worker CPU, one job runs, one is in transit, and two wait, so that the longest can start first. */
const JOBS_PER_MESH_CPU = 4
/** Cap per local CPU, because generators and tests run locally and share the build tool's job limit. */
const JOBS_PER_LOCAL_CPU_MAX = 32
const JOB_OPTION = /(?:^|\s)(?:-[a-zA-Z]*j|--jobs\b|--jobserver)|^[a-zA-Z]*j\d+\b/
const JOB_COUNT = /(?:^|\s)(?:-[a-zA-Z]*j|--jobs|--parallel)(?:[= ]?(\d{1,9}))?(?=\s|$)/g
const JOBS_BY_OPTION = /^(?:ninja(?:-build)?|samu|scons)$/
const DEBIAN_BUILD = /(?:^|\/)(?:dpkg-buildpackage|debian\/rules)$/
const CargoJobs = z.object({ build: z.object({ jobs: z.union([z.number(), z.string()]) }) })

export const jobCountFor = (meshCpus: number, localCpus = availableParallelism()): number =>
  Math.min(meshCpus * JOBS_PER_MESH_CPU + localCpus, localCpus * JOBS_PER_LOCAL_CPU_MAX)

const hasMakeJobs = ({ MAKEFLAGS = '', GNUMAKEFLAGS = '' }: Context['env']): boolean =>
  JOB_OPTION.test(MAKEFLAGS) || JOB_OPTION.test(GNUMAKEFLAGS)

export const isMakeWithoutJobs = (
  [program = '', ...rest]: readonly string[],
  env: Context['env'],
): boolean => MAKE.test(basename(program)) && !hasMakeJobs(env) && !JOB_OPTION.test(rest.join(' '))

/** Whether cargo's configuration has `build.jobs`, which a variable would override. */
export function hasCargoJobs({ cwd, env }: Pick<Context, 'cwd' | 'env'>): boolean {
  const directories = [env['CARGO_HOME'] ?? join(env['HOME'] ?? '/', '.cargo'), '/.cargo']
  for (let at = cwd; at !== dirname(at); at = dirname(at)) directories.push(join(at, '.cargo'))
  return directories
    .flatMap((one) => [join(one, 'config.toml'), join(one, 'config')])
    .some((path) => {
      try {
        return CargoJobs.safeParse(parseTomlValue(readFileSync(path, 'utf8'))).success
      } catch {
        return false // The file is missing, or cargo will report its error.
      }
    })
}

/** Returns the job count that a command runs with. It is unknown for a script, which may set its own. */
export function effectiveJobCount(
  [program = '', ...rest]: readonly string[],
  env: Context['env'],
): number | undefined {
  const name = basename(program)
  const inherited = new Map([
    ['make', `${env['GNUMAKEFLAGS'] ?? ''} ${env['MAKEFLAGS'] ?? ''}`],
    ['cargo', `-j${env['CARGO_BUILD_JOBS'] ?? ''}`],
    ['cmake', `-j${env['CMAKE_BUILD_PARALLEL_LEVEL'] ?? ''}`],
  ]).get(name === 'gmake' ? 'make' : name)
  if (inherited === undefined && !JOBS_BY_OPTION.test(name) && name !== 'meson') return undefined
  const options = [...[inherited, ...rest].join(' ').matchAll(JOB_COUNT)]
  return Number(options.at(-1)?.[1]) || undefined
}

/** Adds the job count to a command and its environment, unless the user has set one. */
export function withJobCount(
  words: readonly string[],
  env: Context['env'],
  jobs: number,
  { skipsCargo = false, skipsScons = false, jobserver = '' } = {},
): { readonly words: readonly string[]; readonly env: Context['env'] } {
  const [program = '', ...rest] = words
  const flags = env['MAKEFLAGS'] ?? ''
  const { DEB_BUILD_OPTIONS = '', SCONSFLAGS } = env
  // debian/rules passes the count on to the steps that can take it. MAKEFLAGS would run its own targets in parallel.
  const isDebian = words.slice(0, 2).some((word) => DEBIAN_BUILD.test(word))
  const told = {
    ...(isWaf(words) && { JOBS: String(jobs) }),
    CMAKE_BUILD_PARALLEL_LEVEL: String(jobs),
    ...(!skipsCargo && { CARGO_BUILD_JOBS: String(jobs) }),
    ...env,
    ...(isDebian &&
      !DEB_BUILD_OPTIONS.includes('parallel=') && {
        DEB_BUILD_OPTIONS: `${DEB_BUILD_OPTIONS} parallel=${jobs}`.trim(),
      }),
    ...(SCONSFLAGS !== undefined && !skipsScons && { SCONSFLAGS: `-j${jobs} ${SCONSFLAGS}` }),
    MAKEFLAGS:
      isDebian || hasMakeJobs(env) ? env['MAKEFLAGS'] : `${flags} -j${jobs} ${jobserver}`.trim(),
  }
  // These build tools take the job count only as an option. The user's own option comes later and wins.
  const name = basename(program)
  if (JOBS_BY_OPTION.test(name)) return { words: [program, `-j${jobs}`, ...rest], env: told }
  if (name === 'meson' && rest[0] === 'compile')
    return { words: [program, 'compile', `-j${jobs}`, ...rest.slice(1)], env: told }
  return { words, env: told }
}
