/** Adjusts a make, ninja or cmake that a script below `mesh with` starts. Its launcher asks through `mesh cc`. */
import { basename } from 'node:path'
import type { Context } from '../../client/invocation/context.ts'
import { CMAKE, inspectBuildDirectory, MAKE, NINJA } from '../build/build-directory.ts'
import { jobCountFor, JOBS_ENV, isMakeWithoutJobs } from '../build/job-count.ts'
import { commandsForGoals } from '../build/make-goals.ts'
import { serialMakeOf, withCmakeHooks } from './tool-hooks.ts'

/** Tells the launcher of a build tool that its command is final. The launcher removes the variable. */
export const ADJUSTED_ENV = 'MESH_ADJUSTED'

export const isBuildTool = (name: string): boolean =>
  [CMAKE, MAKE, NINJA].some((pattern) => pattern.test(name))

export const isNestedTool = ([program = '']: readonly string[], env: Context['env']): boolean =>
  env[ADJUSTED_ENV] !== undefined && isBuildTool(basename(program))

export async function runNestedTool(context: Context, given: readonly string[]): Promise<number> {
  const { cwd, env } = context
  const directory = inspectBuildDirectory(given, cwd)
  const { obstacle } = directory
  if (obstacle !== undefined && !given.includes('-t'))
    await context.stderr.write(`mesh: the build runs on this machine: ${obstacle}\n`)
  const [jobs = '', localJobs] = [env[JOBS_ENV], String(jobCountFor(0))]
  const hasOurCount =
    isMakeWithoutJobs(given, {}) && env['MAKEFLAGS']?.split(' ').includes(`-j${jobs}`) === true
  const hooked =
    hasOurCount && commandsForGoals(given)?.length !== 1
      ? serialMakeOf(given, env)
      : withCmakeHooks(given, env, directory)
  const [program = '', ...rest] = hooked.words
  const variables = { ...hooked.env }
  let count: string | undefined
  if (NINJA.test(basename(program))) count = obstacle === undefined ? jobs : undefined
  else if (hasOurCount) {
    const hasCompilerPath = rest.some((word) => /^(?:CC|CXX)=\/(?!.*mesh)/.test(word))
    if (obstacle !== undefined || hasCompilerPath) count = localJobs
  } else if (obstacle !== undefined && env['CMAKE_BUILD_PARALLEL_LEVEL'] === jobs)
    variables['CMAKE_BUILD_PARALLEL_LEVEL'] = localJobs
  const assignments = Object.entries(variables).map((pair) => pair.join('='))
  return await context.become([
    ...(assignments.length > 0 ? ['/usr/bin/env', ...assignments] : []),
    program,
    ...(count ? [`-j${count}`] : []),
    ...rest,
  ])
}
