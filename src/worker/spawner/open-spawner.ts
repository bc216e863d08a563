/** Starts the spawner of a data directory, and starts it again for the next build after it has died. */
import { MeshError, messageOf } from '../../base/errors.ts'
import type { ExecutorDeps } from '../executor/executor.ts'
import { findSandboxHelper } from '../sandbox/helper-program.ts'
import { Spawner } from './spawner.ts'

export interface OpenSpawner extends AsyncDisposable {
  readonly current: () => Spawner
}

/** `directory` is the sandbox directory. Throws if the program cannot be compiled, or does not run here. */
export async function openSpawner(
  { clock, log }: ExecutorDeps,
  directory: string,
): Promise<OpenSpawner> {
  const program = await findSandboxHelper(directory)
  let spawner = new Spawner(clock, program, directory)
  try {
    // This request does nothing, but only a working spawner answers it.
    await spawner.makeFifos([])
  } catch (error) {
    await spawner[Symbol.asyncDispose]()
    throw new MeshError(
      'MESH0505',
      `${program}, which starts all builds, does not run: ${spawner.problem ?? messageOf(error)}`,
      { hints: ['check that its file system is not mounted with noexec'] },
    )
  }
  return {
    current() {
      if (spawner.problem === undefined) return spawner
      log.warn({ reason: spawner.problem }, 'the spawner is started again')
      return (spawner = new Spawner(clock, program, directory))
    },
    [Symbol.asyncDispose]: () => spawner[Symbol.asyncDispose](),
  }
}
