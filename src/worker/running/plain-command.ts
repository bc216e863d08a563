/** The program, arguments and variables of an unsandboxed ("plain") build. */
import { findProgram } from '../../io/fs/find-program.ts'
import { unsandboxedPath } from '../attempt/attempt-directory.ts'
import type { BuildSpec } from '../executor/executor-protocol.ts'
import { ATTEMPT_DIRECTORY_ENV } from '../executor/leftovers.ts'
import { BUILD_PATH } from '../../wire/jobs/action.ts'
import { hostPathForBuilds } from '../../io/fs/tool-path.ts'

interface UnsandboxedBuild {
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
