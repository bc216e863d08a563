/**
 * The command that starts an unsandboxed ("plain") build: a shell waits until it has been moved into the build's
 * cgroups, if any, and then execs the build. Starting at once could leave processes outside the cgroups.
 */
import { existsSync } from 'node:fs'
import { waitingParent } from '../../install/c-client.ts'
import { findProgram } from '../../io/fs/find-program.ts'
import { unsandboxedPath } from '../attempt/attempt-directory.ts'
import type { BuildSpec } from '../executor/executor-protocol.ts'
import { ATTEMPT_DIRECTORY_ENV } from '../executor/leftovers.ts'
import { BUILD_PATH } from '../../wire/jobs/action.ts'
import { hostPathForBuilds } from '../../io/fs/tool-path.ts'

const ENV = '/usr/bin/env'
const SHELL = '/bin/sh'
/**
 * The shell waits for a line on descriptor 3 and then executes `env`, so that the build inherits no variable of the
 * shell. Node has raised the limit of open files to the maximum; programs that use select() or close all descriptors
 * rely on the usual limit of 1024.
 */
const GATE = `read -r go <&3 || exit 125; exec 3<&-; ulimit -Sn 1024 2>/dev/null; exec "$@"`

export interface UnsandboxedBuild {
  readonly builder: string
  readonly args: readonly string[]
  readonly env: Readonly<Record<string, string>>
  readonly cwd: string
}

/** Translates the spec's `/build` paths to the attempt directory. `jobEnv` provides default variables. */
export function unsandboxedBuildOf(
  spec: BuildSpec,
  jobEnv: UnsandboxedBuild['env'] = {},
): UnsandboxedBuild {
  const [builder = '', ...args] = spec.argv
  const env: Record<string, string> = { [ATTEMPT_DIRECTORY_ENV]: spec.directory, ...jobEnv }
  for (const [name, value] of Object.entries(spec.env))
    env[name] = unsandboxedPath(spec, value).replaceAll(
      ':/build/in/',
      () => `:${spec.directory}/in/`,
    )
  if (env['PATH'] === BUILD_PATH) env['PATH'] = hostPathForBuilds()
  return {
    builder: unsandboxedPath(spec, builder),
    args,
    env,
    cwd: unsandboxedPath(spec, spec.cwd),
  }
}

/** Resolves the builder's path. Throws ENOENT or EACCES if it is not executable. */
export const resolveBuilderPath = ({ builder, env, cwd }: UnsandboxedBuild): string =>
  findProgram(builder, { path: env['PATH'] ?? hostPathForBuilds(), cwd })

/** Wraps the builder in a script that waits to join its cgroups; undefined if impossible. Throws ENOENT or EACCES. */
export function cgroupWaitCommand(
  build: UnsandboxedBuild,
): { readonly command: string; readonly args: readonly string[] } | undefined {
  if (!existsSync(ENV) || !existsSync(SHELL)) return undefined
  const program = resolveBuilderPath(build)
  // `env` would parse such a path as a variable assignment.
  if (program.includes('=')) return undefined
  const variables = Object.entries(build.env).map(([name, value]) => `${name}=${value}`)
  const words = [...waitingParent().words, ENV, '-i', ...variables, program, ...build.args]
  return { command: SHELL, args: ['-c', GATE, 'sh', ...words] }
}
