/** Helpers for offering a jobserver to the make of this machine. */
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { hasCode } from '../../base/errors.ts'
import type { Context } from '../../client/invocation/context.ts'
import { jobserverStyleForMake, type JobserverStyle } from '../../jobserver/make-style.ts'

/** High numbers, which a build's scripts are unlikely to use. */
export const DESCRIPTORS = [198, 199] as const
const PROBE_MS = 5000

/** Detects which jobserver protocol make supports. */
export async function probeMake({ env }: Context, program = 'make'): Promise<JobserverStyle> {
  try {
    const options = { env: { PATH: env['PATH'], LC_ALL: 'C' }, timeout: PROBE_MS }
    const { stdout } = await promisify(execFile)(program, ['--version'], options)
    return jobserverStyleForMake(stdout)
  } catch (error) {
    return jobserverStyleForMake(hasCode(error, 'ENOENT') ? undefined : '')
  }
}

export async function makeFifo(path: string): Promise<void> {
  await promisify(execFile)('mkfifo', ['-m', '600', '--', path])
}
