/**
 * Starts an unsandboxed build as a host process, with `/build` paths mapped to its directory. A gate script
 * (plain-command.ts) holds it until it has joined its cgroups.
 */
import { spawn } from 'node:child_process'
import { closeSync, constants, openSync } from 'node:fs'
import type { BuildSpec } from '../executor/executor-protocol.ts'
import { JOBSERVER_FDS, type JobserverLaunchSettings } from '../jobserver/build-jobs.ts'
import { cgroupWaitCommand, unsandboxedBuildOf } from './plain-command.ts'
import { waitForProcessEnd, NO_USAGE, type BuildProcess } from './build-process.ts'

/** Spawns the build. A spawn error is either thrown or reported through `ended`. */
export function startUnsandboxed(
  spec: BuildSpec,
  options: {
    /** Descriptors for stdout and stderr; the caller closes them. */
    readonly output: readonly [number, number]
    readonly control: JobserverLaunchSettings | undefined
  },
): BuildProcess {
  const { output, control } = options
  const plain = unsandboxedBuildOf(spec, control?.env)
  const gated = cgroupWaitCommand(plain)
  const stdio: (number | 'ignore' | 'pipe')[] = ['ignore', ...output]
  if (gated !== undefined) stdio.push('pipe')
  const fifo = control?.inherited
  if (fifo !== undefined)
    for (let fd = stdio.length; fd <= JOBSERVER_FDS[1]; fd++)
      stdio.push(fd < JOBSERVER_FDS[0] ? 'ignore' : openSync(fifo, constants.O_RDWR))
  const child = spawn(gated?.command ?? plain.builder, gated?.args ?? plain.args, {
    stdio,
    env: plain.env,
    cwd: plain.cwd,
    detached: true,
  })
  // Listen for errors before using `child.stdio`, which is missing if descriptors ran out.
  const ended = waitForProcessEnd(child)
  for (const fd of stdio.slice(JOBSERVER_FDS[0])) if (typeof fd === 'number') closeSync(fd)
  const gate = gated === undefined ? undefined : child.stdio[3]
  const isHeld = gate !== null && gate !== undefined && 'write' in gate
  if (isHeld)
    gate.on('error', () => {
      // The shell was killed before it read the pipe; `ended` reports that.
    })
  return {
    pid: child.pid,
    ended,
    release() {
      if (isHeld) gate.end('go\n')
    },
    judge: ({ code, signal }) => ({
      end:
        code === null
          ? { kind: 'signalled', signal: signal ?? 'SIGKILL' }
          : { kind: 'exited', code },
      usage: NO_USAGE,
    }),
  }
}
