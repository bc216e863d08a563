/** Types of fuzz targets: code that accepts untrusted bytes or messages. */
import type { Dice } from '../sim/dice.ts'
import type { Form } from './mutate.ts'

/** A target that must return a value or throw a MeshError for any input. */
export interface Decoder {
  readonly name: string
  readonly form: Form
  /** Valid inputs to mutate. */
  readonly samples: readonly Uint8Array[]
  /** Decodes the input. The result is ignored, so throw to report a wrong one. */
  readonly run: (bytes: Uint8Array) => unknown
  /** Iterations in the unit tests, for targets that are slower than usual. */
  readonly testIterations?: number
}

/** A state machine or server target. It throws if an invariant is violated. */
export interface Machine {
  readonly name: string
  readonly start: () => Promise<Started>
  /** The target stores its input up to its own limits, so memory growth is not a finding. */
  readonly isStore?: true
  readonly testIterations?: number
}

export interface Started extends AsyncDisposable {
  /** Runs one iteration with random input. */
  readonly play: (dice: Dice) => Promise<void> | void
}

export type Target = Decoder | Machine

/** Returns a state machine target that keeps no state between iterations. */
export function machine(
  name: string,
  play: Started['play'],
  more: Pick<Machine, 'isStore' | 'testIterations'> = {},
): Machine {
  return { name, start: async () => ({ play, [Symbol.asyncDispose]: async () => {} }), ...more }
}

export const BYTES: Form = { kind: 'bytes' }
export const TEXT: Form = { kind: 'text' }

/** Returns the form of one dag-cbor value, optionally between other bytes. */
export function cbor(
  wrapped: { readonly headBytes?: number; readonly tailBytes?: number } = {},
): Form {
  return { kind: 'cbor', ...wrapped }
}
