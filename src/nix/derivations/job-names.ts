/** The names that a job has for the outputs and the system of a Nix or Guix derivation. */
import { normalizeSystemName } from '../../wire/core/systems.ts'
import type { NixDerivation } from './derivation-text.ts'

/** Converts an output name to a valid environment variable name. */
export const outputVariableOf = (output: string): string =>
  output.replaceAll(/[^A-Za-z0-9_]|^(?=\d)/g, '_')

export const jobSystemOf = ({ system }: NixDerivation): string =>
  system === 'builtin' ? 'any' : (normalizeSystemName(system) ?? system)
