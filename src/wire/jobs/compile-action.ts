/**
 * How a worker recognises the jobs of `mesh cc`. Such a job is an ordinary derivation whose script
 * (compile/job/derivation.ts) works on any worker. A worker that recognises it keeps its scratch files in memory, and
 * does not look for a make in its image.
 */
import type { Action } from './action.ts'

/** The `$0` of the script. */
export const COMPILE_SCRIPT_NAME = 'mesh-cc'

export function isCompile({ argv, image }: Pick<Action, 'argv' | 'image'>): boolean {
  const [shell, option, , name] = argv
  return (
    image !== undefined && shell === '/bin/sh' && option === '-c' && name === COMPILE_SCRIPT_NAME
  )
}
