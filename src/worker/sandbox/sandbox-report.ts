/** Parses the report of a sandbox, whose lines mesh-sandbox.c describes. */
import { constants } from 'node:os'
import type { BuildEnd } from '../executor/executor-protocol.ts'

interface SandboxReport {
  /** Undefined if the sandbox exited without reporting a result. */
  readonly end: BuildEnd | undefined
  readonly cpuMs: number
  readonly maxRssBytes: number
}

export function parseReport(text: string): SandboxReport {
  let end: BuildEnd | undefined
  let isAbsent = false
  let cpuMs = 0
  let maxRssBytes = 0
  for (const line of text.split('\n')) {
    const [key = '', ...words] = line.split(' ')
    const rest = words.join(' ')
    if (key === 'failed') end ??= { kind: 'infrastructure', message: `sandbox: ${rest}` }
    else if (key === 'absent') isAbsent = true
    else if (key === 'builder') end ??= { kind: 'builder-not-found', message: rest, isAbsent }
    else if (key === 'exited') end ??= { kind: 'exited', code: Number(rest) }
    else if (key === 'signalled') end ??= { kind: 'signalled', signal: signalName(Number(rest)) }
    else if (key === 'usage') [cpuMs = 0, maxRssBytes = 0] = words.map(Number)
  }
  return { end, cpuMs, maxRssBytes }
}

export function signalName(number: number): string {
  return (
    Object.entries(constants.signals).find(([, value]) => value === number)?.[0] ??
    `signal ${number}`
  )
}
