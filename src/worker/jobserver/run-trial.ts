/** Runs a small probe program in the environment of builds, to detect what they would find there. */
import { mkdtemp, readFile } from 'node:fs/promises'
import { basename, join } from 'node:path'
import { removeTree } from '../../files/threads/remove-job.ts'
import { LogDecoder } from '../../wire/logs/log-record.ts'
import type { BuildOutcome } from '../executor/executor.ts'
import { RunningBuild, type BuildDeps } from '../running/running-build.ts'
import type { ProbeRunner, ProbeRunResult } from './make-probe.ts'

export function createProbeRunner(deps: BuildDeps, directory: string): ProbeRunner {
  return async (spec) => {
    const attempt = await mkdtemp(join(directory, 'trial-'))
    try {
      const build = new RunningBuild(
        deps,
        { ...spec, attempt: basename(attempt), directory: attempt },
        () => {},
      )
      return await readProbeResult(await build.outcome, attempt)
    } finally {
      await removeTree(attempt)
    }
  }
}

/** Converts a probe's outcome, reading its stdout from the log in `directory`. */
export async function readProbeResult(
  { end, logBytes }: BuildOutcome,
  directory: string,
): Promise<ProbeRunResult> {
  if (end.kind === 'builder-not-found') return { kind: 'absent' }
  if (end.kind !== 'exited') return { kind: 'failed' }
  if (logBytes === 0) return { kind: 'exited', code: end.code, stdout: '' }
  const stdout = new LogDecoder()
    .push(await readFile(join(directory, 'log')))
    .filter(({ stream }) => stream === 'stdout')
    .map(({ bytes }) => String(bytes))
    .join('')
  return { kind: 'exited', code: end.code, stdout }
}
