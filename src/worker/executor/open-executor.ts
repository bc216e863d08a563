/**
 * Chooses the executor: in-process with the native spawner where that and its sandbox work; otherwise a second Node
 * process, which costs 70 MiB of memory, and several milliseconds per build.
 */
import type { ForbiddenSandboxMethods } from './executor-protocol.ts'
import type { Executor, ExecutorDeps } from './executor.ts'
import { openLocalExecutor } from './local-executor.ts'
import { openProcessExecutor } from './process-executor.ts'

interface ExecutorPlace {
  readonly directory: string
  readonly forbid?: ForbiddenSandboxMethods
  /** Forces a separate executor process that runs this program. Tests use one that starts faster. */
  readonly program?: string
}

/** Opens an executor and waits for its sandbox probe. Throws MESH0505. */
export async function openExecutor(
  deps: ExecutorDeps,
  { directory, forbid = [], program }: ExecutorPlace,
): Promise<Executor> {
  const local =
    program === undefined ? await openLocalExecutor(deps, { directory, forbid }) : undefined
  return local ?? (await openProcessExecutor(deps, { directory, forbid, program }))
}
