/** `mesh-node --help`. */
import { flagHelp, helpLine } from '../../config/command-line.ts'
import { COMMANDS } from './command-table.ts'

export function nodeHelp(): string {
  const ownNames = COMMANDS.filter(({ reads }) => reads === 'its own line').map(({ name }) => name)
  return `${[
    'Usage: mesh-node [run] [flags]',
    '       mesh-node COMMAND [flags]',
    '',
    'Run a node of a build mesh. Without flags it is a single-machine mesh: root, worker and store.',
    '',
    'Commands:',
    ...COMMANDS.map(({ name, help }) => helpLine(name, help)),
    `  ${ownNames.join(', ')}: see the --help of each`,
    '',
    'Examples:',
    '  mesh-node                              one machine, on loopback',
    '  mesh-node --listen :7421 --http :7420  one that others may join: mesh token create',
    '  mesh-node join --run                   join it from another machine, by a token',
    '',
    'Flags (each also in the environment and in TOML: mesh-node config check, config schema):',
    ...flagHelp(),
    '',
    'Exit status: 0 stopped, 2 bad usage or configuration, 69 address or data directory in use,',
    '70 a bug, 73 disk full, 78 data of a newer version, 130 or 143 stopped by a second signal.',
  ].join('\n')}\n`
}
