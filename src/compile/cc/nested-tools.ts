/** Adjusts a make, ninja, cmake, scons, cargo or run-clang-tidy that a script below `mesh with` starts. Its launcher asks through `mesh cc`. */
import { basename } from 'node:path'
import type { Context } from '../../client/invocation/context.ts'
import {
  CMAKE,
  inspectBuildDirectory,
  NINJA,
  type BuildDirectory,
} from '../build/build-directory.ts'
import {
  findSerialTool,
  jobCountFor,
  JOBS_ENV,
  withFilledJobs,
  withToolJobs,
} from '../build/job-count.ts'
import { buildsWithCmake, MAKE, SCONS } from '../tools/bare-jobs.ts'
import { cargoChoicesOf, isRustLauncher } from '../tools/own-settings.ts'
import { ScriptTools } from '../build/serial-tools.ts'
import { isTidyRunner } from '../tools/tidy-programs.ts'
import { withCmakeHooks } from './tool-hooks.ts'

type Env = Context['env']

/** Set for a build tool whose command mesh has adjusted, so that its launcher does not ask again. The launcher removes it. */
export const ADJUSTED_ENV = 'MESH_ADJUSTED'

export const isBuildTool = (name: string): boolean =>
  name === 'cargo' ||
  isTidyRunner(name) ||
  [CMAKE, MAKE, NINJA, SCONS].some((pattern) => pattern.test(name))

export const isNestedTool = ([program = '']: readonly string[], env: Context['env']): boolean =>
  env[ADJUSTED_ENV] !== undefined && isBuildTool(basename(program))

export async function runNestedTool(context: Context, given: readonly string[]): Promise<number> {
  const { cwd, env } = context
  const directory = inspectBuildDirectory(given, cwd, env)
  const { obstacle } = directory
  if (obstacle !== undefined && !given.includes('-t'))
    await context.stderr.write(`mesh: the build runs on this machine: ${obstacle}\n`)
  const hooked = withCmakeHooks(given, env, directory)
  const command = { words: hooked.words, env: { ...env, ...hooked.env } }
  const name = basename(given[0] ?? '')
  const place = { ...directory, cwd }
  const isLocal =
    obstacle !== undefined ||
    (MAKE.test(name) && given.some((word) => /^(?:CC|CXX)=\/(?!.*mesh)/.test(word)))
  const counted = isLocal
    ? withFilledJobs(command, jobCountFor(0), place)
    : withToolJobs(command, Number(env[JOBS_ENV]) || jobCountFor(0), place)
  if (!isLocal && (!CMAKE.test(name) || buildsWithCmake(given)))
    ScriptTools.add(env, findSerialTool(command, place) ?? 'parallel')
  const changes = Object.entries({
    ...counted.env,
    ...variablesFor(context, given, directory),
  }).filter(([variable, value]) => value !== env[variable])
  const forEnv = [
    ...changes.flatMap(([variable, value]) => (value === undefined ? ['-u', variable] : [])),
    ...changes.flatMap(([variable, value]) => (value === undefined ? [] : `${variable}=${value}`)),
  ]
  return await context.become([
    ...(forEnv.length > 0 ? ['/usr/bin/env', ...forEnv] : []),
    ...counted.words,
  ])
}

/** Removes mesh's variables where the tool has a setting of its own, and lowers the job count of a build that bypasses mesh. */
function variablesFor(context: Context, words: readonly string[], directory: BuildDirectory): Env {
  const { env } = context
  const name = basename(words[0] ?? '')
  const [jobs, localJobs] = [Number(env[JOBS_ENV]), jobCountFor(0)]
  // Below `mesh make -j`, cargo's variable has the count with which its jobserver starts.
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
  const bypassesMesh = CMAKE.test(name) && directory.obstacle !== undefined
  return bypassesMesh && isOurs(env['CMAKE_BUILD_PARALLEL_LEVEL'])
    ? { CMAKE_BUILD_PARALLEL_LEVEL: String(localJobs) }
    : {}
}
