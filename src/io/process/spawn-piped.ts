/** Starts a program with pipes, so that no failure of the program or of a pipe is an uncaught error. */
import { spawn, type ChildProcessWithoutNullStreams, type SpawnOptions } from 'node:child_process'
import { MeshError } from '../../base/errors.ts'

const ignore = (): void => undefined

/**
 * The caller learns of failures by `error` and `close` of the child. Throws MESH0505 when this process has no file
 * descriptors left: Node then gives a child without any streams.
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
