/** Starts a program with pipes, so that no failure of the program or of a pipe is an uncaught error. */
import { spawn, type ChildProcessWithoutNullStreams, type SpawnOptions } from 'node:child_process'
import { MeshError } from '../../base/errors.ts'

const ignore = (): void => undefined

/**
 * Spawns a program with pipes; failures surface as the child's `error` and `close` events. Throws MESH0505 if this
 * process has run out of file descriptors.
 */
export function spawnPiped(
  program: string,
  args: readonly string[],
  options: Omit<SpawnOptions, 'stdio'> = {},
): ChildProcessWithoutNullStreams {
  const child = spawn(program, args, { ...options, stdio: 'pipe' }).on('error', ignore)
  const { stdio } = child as Partial<ChildProcessWithoutNullStreams>
  if (stdio === undefined)
    throw new MeshError('MESH0505', `${program} cannot be started: too many files are open`)
  for (const pipe of stdio) pipe?.on('error', ignore)
  return child
}
