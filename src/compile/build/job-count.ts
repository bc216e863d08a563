/** Computes the parallelism of a build under `mesh with`, and passes it to the build tool. */
import { availableParallelism } from 'node:os'
import { basename } from 'node:path'
import type { Context } from '../../client/invocation/context.ts'

/** Two jobs per worker CPU: one running and one in transit. */
const JOBS_PER_MESH_CPU = 2
/** Cap per local CPU, because link steps and generators run locally and share the build tool's job limit. */
const JOBS_PER_LOCAL_CPU_MAX = 32
const JOB_OPTION = /(?:^|\s)(?:-[a-zA-Z]*j|--jobs\b|--jobserver)/

export const jobCountFor = (meshCpus: number, localCpus = availableParallelism()): number =>
  Math.min(meshCpus * JOBS_PER_MESH_CPU + localCpus, localCpus * JOBS_PER_LOCAL_CPU_MAX)

/** Adds the job count to a command and its environment, unless the user has set one. */
export function withJobCount(
  words: readonly string[],
  env: Context['env'],
  jobs: number,
): { readonly words: readonly string[]; readonly env: Context['env'] } {
  const [program = '', ...rest] = words
  const flags = env['MAKEFLAGS'] ?? ''
  const told = {
    CMAKE_BUILD_PARALLEL_LEVEL: String(jobs),
    CARGO_BUILD_JOBS: String(jobs),
    ...env,
    MAKEFLAGS: JOB_OPTION.test(flags) ? flags : `${flags} -j${jobs}`.trim(),
  }
  // These build tools take the job count only as an option. The user's own option comes later and wins.
  const name = basename(program)
  if (/^(?:ninja(?:-build)?|samu|scons)$/.test(name))
    return { words: [program, `-j${jobs}`, ...rest], env: told }
  if (name === 'meson' && rest[0] === 'compile')
    return { words: [program, 'compile', `-j${jobs}`, ...rest.slice(1)], env: told }
  return { words, env: told }
}
