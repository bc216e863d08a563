/** Helpers for offering a jobserver to the make of this machine. */
import { execFile } from 'node:child_process'
import { statSync } from 'node:fs'
import { promisify } from 'node:util'
import { BoundedMap } from '../../base/bounded-map.ts'
import { findProgram } from '../../io/fs/find-program.ts'
import { hasCode } from '../../base/errors.ts'
import type { Context } from '../../client/invocation/context.ts'
import { jobserverStyleForMake, type JobserverStyle } from '../../jobserver/make-style.ts'

/** High numbers, which a build's scripts are unlikely to use. */
export const DESCRIPTORS = [198, 199] as const
const PROBE_MS = 5000
const STYLES_MAX = 64

const styles = new BoundedMap<string, JobserverStyle>(STYLES_MAX)

/** Detects which jobserver protocol make supports. */
export async function probeMake({ env, cwd }: Context, program = 'make'): Promise<JobserverStyle> {
  try {
    const path = findProgram(program, { path: env['PATH'] ?? '/usr/bin:/bin', cwd })
    const { ino, ctimeMs } = statSync(path)
    // A wrapper may choose its make by PATH or by the directory.
    const key = JSON.stringify([path, ino, ctimeMs, env['PATH'], cwd])
    const known = styles.get(key)
    if (known !== undefined) return known
    const options = { cwd, env: { PATH: env['PATH'], LC_ALL: 'C' }, timeout: PROBE_MS }
    const { stdout } = await promisify(execFile)(program, ['--version'], options)
    const style = jobserverStyleForMake(stdout)
    styles.setNewest(key, style)
    return style
  } catch (error) {
    return jobserverStyleForMake(hasCode(error, 'ENOENT') ? undefined : '')
  }
}

export async function makeFifo(path: string): Promise<void> {
  await promisify(execFile)('mkfifo', ['-m', '600', '--', path])
}
