/**
 * The command line of each sandbox method, and the parser of the report that it writes to descriptor 3.
 *
 * The helper is our own program (sandbox/mesh-sandbox.c). With bubblewrap and unshare, a shell script runs the build
 * and reports in the same format, but less precisely: signal N appears as exit code 128+N, and memory use is missing.
 */
import { constants } from 'node:os'
import { shellQuote } from '../../base/quote.ts'
import type { BuildEnd, BuildSpec, SandboxChoice } from '../executor/executor-protocol.ts'
import type { JobserverLaunchSettings } from '../jobserver/build-jobs.ts'
import { sandboxMountsOf, type HostLayout } from './sandbox-layout.ts'
import { bwrapCommand } from './bwrap-command.ts'
import { sandboxHelperCommand } from './helper-command.ts'
import type { SandboxCommand } from './sandbox-types.ts'
import { unshareCommand } from './unshare-command.ts'

/** Returns the command that runs the build in the chosen sandbox. Throws if the method is `none`. */
export function sandboxCommand(
  sandbox: SandboxChoice,
  layout: HostLayout,
  spec: BuildSpec,
  control?: Omit<JobserverLaunchSettings, 'env'>,
): SandboxCommand {
  const inside = {
    places: sandboxMountsOf(layout, spec, control?.directory),
    inherited: control?.inherited,
  }
  switch (sandbox.method) {
    case 'helper':
      return sandboxHelperCommand(sandbox.program, layout, spec, inside)
    case 'bwrap':
      return bwrapCommand(sandbox.program, layout, spec, inside)
    case 'unshare':
      return unshareCommand(sandbox.program, layout, spec, inside)
    case 'none':
      throw new Error('there is no sandbox on this machine')
  }
}

/** Returns the helper's command for an interactive shell, to be started by the process `parentPid`. */
export function shellCommand(
  sandbox: SandboxChoice,
  layout: HostLayout,
  spec: BuildSpec,
  parentPid: number,
): { readonly program: string; readonly input: string } {
  const inside = { places: sandboxMountsOf(layout, spec), inherited: undefined }
  const how = { parentPid, isTerminal: true }
  const { command, input } = sandboxHelperCommand(sandbox.program, layout, spec, inside, how)
  return { program: command, input }
}

/** Returns a script that runs the builder's command line. */
export function rerunBuilderScript(argv: readonly string[]): string {
  return `exec ${argv.map(shellQuote).join(' ')}\n`
}

export interface SandboxReport {
  /** Undefined if the sandbox exited without reporting a result. */
  readonly end: BuildEnd | undefined
  readonly begun: boolean
  readonly cpuMs: number
  readonly maxRssBytes: number
}

export function parseReport(text: string): SandboxReport {
  let end: BuildEnd | undefined
  let begun = false
  let isAbsent = false
  let cpuMs = 0
  let maxRssBytes = 0
  for (const line of text.split('\n')) {
    const [key = '', ...words] = line.split(' ')
    const rest = words.join(' ')
    if (key === 'failed') end ??= { kind: 'infrastructure', message: `sandbox: ${rest}` }
    else if (key === 'absent') isAbsent = true
    else if (key === 'builder') end ??= { kind: 'builder-not-found', message: rest, isAbsent }
    else if (key === 'begun') begun = true
    else if (key === 'exited') end ??= { kind: 'exited', code: Number(rest) }
    else if (key === 'signalled') end ??= { kind: 'signalled', signal: signalName(Number(rest)) }
    else if (key === 'usage') [cpuMs = 0, maxRssBytes = 0] = words.map(Number)
    // The last line that `times` prints: user and system time of all children.
    else if (/^\d+m[\d.]+s$/.test(key))
      cpuMs = words.concat(key).reduce((sum, time) => sum + shellTimeMs(time), 0)
  }
  return { end, begun, cpuMs, maxRssBytes }
}

function shellTimeMs(time: string): number {
  const [minutes = 0, seconds = 0] = time.replace('s', '').split('m').map(Number)
  return Math.round(minutes * 60_000 + seconds * 1000)
}

export function signalName(number: number): string {
  return (
    Object.entries(constants.signals).find(([, value]) => value === number)?.[0] ??
    `signal ${number}`
  )
}
