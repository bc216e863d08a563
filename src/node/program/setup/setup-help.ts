/** Help texts of the setup commands. */
import { flagHelp } from '../../config/command-line.ts'
import type { SetupCommand } from './setup-flags.ts'

const KINDS = '  --for KIND              kind of jobs: c, large-c, java, mixed (default: mixed)'
const HELP = '  -h, --help              this text'

const TEXTS: Readonly<Record<SetupCommand, () => readonly string[]>> = {
  calibrate: () => [
    'Usage: mesh-node calibrate [--for KIND] [--data DIR] [--json]',
    '',
    'Measure this machine for a few seconds, and propose how a node on it should be configured.',
    'Nothing is changed: what it writes to the disk of DIR is removed again.',
    '',
    'Examples:',
    '  mesh-node calibrate',
    '  mesh-node calibrate --for large-c --data /srv/mesh',
    '',
    'Options:',
    KINDS,
    '  --data DIR              data directory whose disk is measured; it need not exist',
    '  --json                  one JSON object on stdout',
    HELP,
    '',
    'Exit status: 0 measured, 2 bad usage, 73 disk full, 130 ended by ^C.',
  ],
  init: () => [
    'Usage: mesh-node init [--yes] [--for KIND] [--force] [--unit] [--json] [flags]',
    '',
    'Write a configuration: a few questions, with proposals from what was measured on this machine. The file',
    'is shown with the reason for each value before it is written.',
    '',
    'Examples:',
    '  mesh-node init                                asks',
    '  mesh-node init --yes                          takes all proposals: a mesh of one machine',
    '  mesh-node init --yes --parent /ip4/10.0.0.7/tcp/7421/p2p/PEERID --for large-c',
    '                                                the file of a machine below that node; mesh-node join lets it in',
    '',
    'Options:',
    '  --yes                   ask nothing: use the proposals where no flag is given',
    KINDS,
    '  --force                 replace an existing configuration',
    '  --unit                  print the systemd unit that starts the node at boot, too',
    '  --json                  one JSON object on stdout at the end',
    '',
    'A flag answers its question. --config FILE is the file to write:',
    ...flagHelp(),
    '',
    'Exit status: 0 written, 2 bad usage, or the file exists, 8 not written, 130 ended by ^C.',
  ],
  'install-service': () => [
    'Usage: mesh-node install-service [--print] [--config FILE] [--data DIR] [flags]',
    '',
    'Have systemd start this node now and at each boot: for the machine as root, else for the user.',
    '',
    'Examples:',
    '  mesh-node install-service',
    '  mesh-node install-service --print > /etc/systemd/system/mesh-node.service',
    '',
    'Options:',
    '  --print                 print the unit; nothing is installed',
    '  --config FILE           the configuration that it names (default: the usual places)',
    '  --data DIR              data directory of the node, if that is not in the configuration',
    HELP,
    '  all others are for the node that it starts: mesh-node --help',
    '',
    'Exit status: 0 installed or printed, 2 bad usage, or systemd does not run.',
  ],
}

export const setupHelp = (command: SetupCommand): string => `${TEXTS[command]().join('\n')}\n`
