/** The interface of power drivers such as IPMI and Redfish. */
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'

/** A power operation. `shutdown` is graceful, `off` cuts the power, and `network` selects PXE for the next boot. */
export type PowerOperation = 'on' | 'off' | 'shutdown' | 'interrupt' | 'network'

export interface PowerTarget {
  readonly user: string | undefined
  readonly password: string | undefined
  readonly outlet: string | undefined
}

export interface PowerDriverDeps {
  readonly clock: Clock
  readonly signal: AbortSignal
  /** Search path for programs. */
  readonly path: string
  /** Directory of the operator's power control scripts. */
  readonly scripts: string
}

/** Controls one machine's power. A new driver is opened for each command. */
export interface PowerDriver {
  readonly verbs: readonly PowerOperation[]
  /** Whether the driver can report the power state. */
  readonly hasStatus: boolean
  /** Returns the power state, or undefined if it is unknown. */
  isOn(): Promise<boolean | undefined>
  send(verb: PowerOperation): Promise<void>
}

/** Thrown when a power controller is busy and has given a retry delay. */
export class BusyError extends MeshError {
  readonly afterMs: number

  constructor(message: string, afterMs: number) {
    super('MESH0606', message)
    this.afterMs = afterMs
  }
}
