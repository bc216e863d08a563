/** The syntax of `mesh make` and `mesh with`. Each compile below them parses their command line too. */
import type { CommandSyntax } from './command.ts'

export const MAKE_SYNTAX: CommandSyntax = {
  name: 'make',
  operands: '[MAKE ARG]...',
  operandsMin: 0,
  operandsMax: Infinity,
  takesAll: true,
  options: [],
}

export const WITH_SYNTAX: CommandSyntax = {
  name: 'with',
  operands: '-- CMD [ARG]...',
  operandsMin: 1,
  operandsMax: Infinity,
  isCommand: true,
  options: [
    {
      name: 'jobs',
      short: 'j',
      value: 'N',
      text: 'run CMD with N jobs (a parallel build otherwise gets as many as fit the mesh)',
    },
    {
      name: 'thinlto',
      text: 'also run the ThinLTO back ends of links by clang and lld on the mesh',
    },
    { name: 'tests', text: 'also run the tests of ctest or meson test on the mesh' },
    {
      name: 'local-tests',
      value: 'REGEX',
      text: 'with --tests, keep the tests with these names on this machine',
    },
    {
      name: 'send-env',
      value: 'NAMES',
      repeatable: true,
      text: 'with --tests, give workers these variables: A,B or CI_* or all; remembered',
    },
    {
      name: 'drop-env',
      value: 'NAMES',
      repeatable: true,
      text: 'with --tests, run tests on workers without these variables; remembered',
    },
  ],
}
