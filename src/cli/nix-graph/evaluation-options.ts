/** The options of `mesh submit` that it passes on to Nix when it evaluates a flake. */
import type { Arguments, OptionSpec } from '../../client/invocation/command.ts'

const SHARED_TEXT = "and Nix's other options for evaluating a flake"

const option = (name: string, text: string, value?: string): OptionSpec => ({
  name,
  text,
  ...(value !== undefined && { value, repeatable: true }),
  sharedText: SHARED_TEXT,
  ...(name !== 'impure' && { isUnlisted: true }),
})

export const EVALUATION_OPTIONS: readonly OptionSpec[] = [
  option('impure', 'let the flake read variables and files outside it'),
  option('override-input', 'replace an input of the flake', 'INPUT FLAKE'),
  option('override-flake', 'replace an entry of the flake registry', 'NAME FLAKE'),
  option('inputs-from', 'use the inputs of this flake as the registry', 'FLAKE'),
  option('option', 'set an option of Nix for the evaluation', 'NAME VALUE'),
  option('accept-flake-config', "accept the flake's nixConfig"),
  option('no-write-lock-file', 'do not write a changed flake.lock'),
  option('no-update-lock-file', 'fail if flake.lock is out of date'),
  option('refresh', 'download the flake again'),
  option('show-trace', 'show where an evaluation has failed'),
]

export const evaluationWordsOf = (args: Arguments): string[] =>
  EVALUATION_OPTIONS.flatMap(({ name, value }) =>
    args.all(name).flatMap((given) => [`--${name}`, ...(value ? given.split('\0') : [])]),
  )
