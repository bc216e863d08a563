/** Adjusts a make, ninja, cmake, cargo or run-clang-tidy that a script below `mesh with` starts. Its launcher asks through `mesh cc`. */
import { basename } from 'node:path'
import type { Context } from '../../client/invocation/context.ts'
import {
  CMAKE,
  inspectBuildDirectory,
  MAKE,
  NINJA,
  type BuildDirectory,
} from '../build/build-directory.ts'
import {
  hasOwnCmakeJobs,
  isMakeWithoutJobs,
  jobCountFor,
  JOBS_ENV,
  takesNinjaJobs,
} from '../build/job-count.ts'
import { MAKE_OFFER_ENV } from '../tools/make-offer.ts'
import { cargoChoicesOf, isRustLauncher } from '../tools/own-settings.ts'
import { isTidyRunner, takesTidyJobs } from '../tools/tidy-programs.ts'
import { withCmakeHooks } from './tool-hooks.ts'

type Env = Context['env']

/** Set for a build tool whose command mesh has adjusted, so that its launcher does not ask again. The launcher removes it. */
export const ADJUSTED_ENV = 'MESH_ADJUSTED'

export const isBuildTool = (name: string): boolean =>
  name === 'cargo' ||
  isTidyRunner(name) ||
  [CMAKE, MAKE, NINJA].some((pattern) => pattern.test(name))

export const isNestedTool = ([program = '']: readonly string[], env: Context['env']): boolean =>
  env[ADJUSTED_ENV] !== undefined && isBuildTool(basename(program))

export async function runNestedTool(context: Context, given: readonly string[]): Promise<number> {
  const { cwd, env } = context
  const directory = inspectBuildDirectory(given, cwd)
  const { obstacle } = directory
  if (obstacle !== undefined && !given.includes('-t'))
    await context.stderr.write(`mesh: the build runs on this machine: ${obstacle}\n`)
  const hooked = withCmakeHooks(given, env, directory)
  const [program = '', ...rest] = hooked.words
  const changes = Object.entries({ ...hooked.env, ...variablesFor(context, given, directory) })
  const forEnv = [
    ...changes.flatMap(([name, value]) => (value === undefined ? ['-u', name] : [])),
    ...changes.flatMap(([name, value]) => (value === undefined ? [] : `${name}=${value}`)),
  ]
  const takesOption =
    takesTidyJobs(given) || (obstacle === undefined && takesNinjaJobs(basename(program), env))
  return await context.become([
    ...(forEnv.length > 0 ? ['/usr/bin/env', ...forEnv] : []),
    program,
    ...(takesOption ? [`-j${env[JOBS_ENV]}`] : []),
    ...rest,
  ])
}

/** Removes mesh's variables where the tool has a setting of its own, and lowers the job count of a build that bypasses mesh. */
function variablesFor(context: Context, words: readonly string[], directory: BuildDirectory): Env {
  const { env } = context
  const name = basename(words[0] ?? '')
  const [jobs, localJobs] = [Number(env[JOBS_ENV]), jobCountFor(0)]
  // Below `mesh make`, the variables have the count with which its jobserver starts.
  const isOurs = (count: unknown): boolean => [jobs, localJobs].includes(Number(count))
  if (name === 'cargo') {
    const { hasJobs, wrapper } = cargoChoicesOf(context, words)
    const hasWrapper = wrapper !== undefined
    return {
      ...(hasWrapper && isRustLauncher(env['RUSTC_WRAPPER']) && { RUSTC_WRAPPER: undefined }),
      ...((hasWrapper || hasJobs) &&
        isOurs(env['CARGO_BUILD_JOBS']) && { CARGO_BUILD_JOBS: undefined }),
    }
  }
  if (MAKE.test(name)) {
    const hasCompilerPath = words.some((word) => /^(?:CC|CXX)=\/(?!.*mesh)/.test(word))
    const isOffered = env[MAKE_OFFER_ENV] !== undefined && isMakeWithoutJobs(words, env)
    const isLocal = directory.obstacle !== undefined || hasCompilerPath
    return isOffered && isLocal ? { [MAKE_OFFER_ENV]: `-j${localJobs}` } : {}
  }
  if (!CMAKE.test(name) || !isOurs(env['CMAKE_BUILD_PARALLEL_LEVEL'])) return {}
  if (hasOwnCmakeJobs(context, words, directory, Number(env['CMAKE_BUILD_PARALLEL_LEVEL'])))
    return { CMAKE_BUILD_PARALLEL_LEVEL: undefined }
  return directory.obstacle === undefined ? {} : { CMAKE_BUILD_PARALLEL_LEVEL: String(localJobs) }
}
