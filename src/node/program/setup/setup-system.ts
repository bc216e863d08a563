/** The subset of `ProcessServices` that the setup commands use. */
import type { ProcessServices } from '../node-system.ts'

export type SetupProcessServices = Pick<
  ProcessServices,
  'env' | 'io' | 'clock' | 'out' | 'columns' | 'err' | 'onSignal' | 'openTerminal'
>
