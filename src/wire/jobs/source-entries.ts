/** The inputs of a derivation that its submitter provides. */
import type { Entry } from '../core/tree.ts'
import { inputsOf } from './derivation-inputs.ts'
import type { Derivation } from './derivation.ts'

/** Returns the files and directories among its inputs and image layers that are not outputs of other derivations. */
export const sourceEntriesOf = (derivation: Derivation): Exclude<Entry, { kind: 'symlink' }>[] =>
  inputsOf(derivation).flatMap((input) =>
    input.kind === 'entry' && input.entry.kind !== 'symlink' ? input.entry : [],
  )
