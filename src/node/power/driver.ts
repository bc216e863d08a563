/** What all ways to switch a machine have in common. */
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'

/**
 * `shutdown` asks the system that runs there, `off` cuts the power. `network` has the machine start from the network the
 * next time.
 */
export type PowerVerb = 'on' | 'off' | 'shutdown' | 'interrupt' | 'network'

export interface PowerTarget {
  readonly user: string | undefined
  readonly password: string | undefined
  readonly outlet: string | undefined
}

export interface DriverDeps {
  readonly clock: Clock
  readonly signal: AbortSignal
  /** Where programs are looked for. */
  readonly path: string
  /** The directory of the operator's own scripts. */
  readonly scripts: string
}

/** Opened for one command. */
export interface PowerDriver {
  readonly verbs: readonly PowerVerb[]
  /** Whether `isOn` ever answers. */
  readonly hasStatus: boolean
  /** Undefined while it cannot tell. */
  isOn(): Promise<boolean | undefined>
  send(verb: PowerVerb): Promise<void>
}

/** A controller cannot do it now, and has said when to ask again. */
export class BusyError extends MeshError {
  readonly afterMs: number

  constructor(message: string, afterMs: number) {
    super('MESH0606', message)
    this.afterMs = afterMs
  }
}
