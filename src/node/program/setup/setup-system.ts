/** The subset of `NodeSystem` that the setup commands use. */
import type { NodeSystem } from '../node-system.ts'

export type SetupSystem = Pick<
  NodeSystem,
  'env' | 'io' | 'clock' | 'out' | 'columns' | 'err' | 'onSignal' | 'openTerminal'
>
