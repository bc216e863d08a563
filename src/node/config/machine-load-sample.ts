/** A snapshot of a machine's load and user activity, the input to the worker policies. Unknown values are explicit. */

/** The user who is, or most recently was, active at the machine. */
export type UserPresence =
  /** A logged-in user. If `idleMs` is unknown, the user counts as active. */
  | {
      readonly kind: 'somebody'
      readonly who: string
      /** The user's terminal or seat, e.g. `tty2`, `pts/3` or `wayland on seat0`. */
      readonly where: string
      readonly idleMs: number | undefined
    }
  | { readonly kind: 'nobody' }
  /** No source of user activity is available. */
  | { readonly kind: 'unknown' }

export interface MachineLoadSample {
  readonly presence: UserPresence
  /** Total number of CPUs on the machine; undefined if unknown. */
  readonly cpus: number | undefined
  /** Average CPUs used by processes outside mesh since the last reading. `soon` on the first; undefined if unknown. */
  readonly foreignCpus: number | 'soon' | undefined
  /** Fraction (0 to 1) of the last ten seconds in which all tasks were stalled on memory. */
  readonly memoryStall: number | undefined
  /** Total memory available to builds, including their current usage. May be negative. */
  readonly memoryBytes: number | undefined
  readonly isOnBattery: boolean | undefined
  /** One line for each value that could not be read, with the reason. */
  readonly missing: readonly string[]
}

export const EMPTY_LOAD_SAMPLE: MachineLoadSample = {
  presence: { kind: 'unknown' },
  cpus: undefined,
  foreignCpus: undefined,
  memoryStall: undefined,
  memoryBytes: undefined,
  isOnBattery: undefined,
  missing: [],
}
