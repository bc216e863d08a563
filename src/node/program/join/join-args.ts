/** Parses the `mesh-node join` command line: a token, join flags and daemon flags. */
import { MeshError } from '../../../base/errors.ts'
import { helpLine, readCommandLine, type CommandLine } from '../../config/command-line.ts'
import { parseUnset, UNSET } from '../setup/service-settings.ts'

const OWN = [
  { name: 'run' },
  { name: 'service' },
  { name: 'new-key' },
  { name: 'force' },
  { name: 'json' },
] as const
type Switch = (typeof OWN)[number]['name']

export interface JoinArgs {
  /** The join token, or `-` to read it from stdin. */
  readonly token: string
  readonly switches: ReadonlySet<Switch>
  readonly line: CommandLine
  /** The flags of an earlier join, or of the service, that no longer apply. */
  readonly unset: ReadonlySet<string>
}

/** Parses `argv`, which starts with the subcommand. Returns undefined for `--help`. Throws MESH0002 and MESH0104. */
export function parseJoinArgs(argv: readonly string[]): JoinArgs | undefined {
  const line = readCommandLine(argv.slice(1), [...OWN, UNSET])
  if (line.flags.has('help')) return undefined
  const [token = '-', stray] = line.words
  if (stray !== undefined)
    throw new MeshError(
      'MESH0002',
      `mesh-node join: ${JSON.stringify(stray)} is one argument too many`,
      { hints: ['mesh-node join --help'] },
    )
  const switches = new Set(OWN.map(({ name }) => name).filter((name) => line.own.has(name)))
  return { token, switches, line: { ...line, words: [] }, unset: parseUnset(line) }
}

export function joinHelp(): string {
  return `${[
    'Usage: mesh-node join [TOKEN] [flags]',
    '',
    'Join the mesh that a token is for, with the roles that it gives. The root proves who it is',
    'before the secret of the token is sent. Without TOKEN it is read from stdin, so that it is in',
    'no process list.',
    '',
    'A machine that builds or stores for a root on the network then listens for members at the ports',
    '7421 and 7420; --listen none keeps both closed. A laptop, with the role client, opens no port.',
    '',
    'Examples:',
    '  mesh-node join --run                           paste the token; then the node runs',
    '  mesh token create -q | ssh arm-1 mesh-node join',
    '',
    'Flags:',
    helpLine('--run', 'run the node afterwards, as mesh-node without a command does'),
    helpLine('--service', 'have systemd start the node afterwards, and at each boot'),
    helpLine('--name NAME', 'name of this node in the mesh (default: host name)'),
    helpLine('--data DIR', 'data directory of the node'),
    helpLine('--new-key', 'generate a new key first: for a machine whose key was revoked'),
    helpLine('--force', 'leave the mesh that this node belongs to, or is the root of'),
    helpLine('--unset FLAG', 'remove a flag of the service, or an earlier --parent or --mirror'),
    helpLine('--json', 'the result as one line of JSON on stdout'),
    '  all others are for the node, which remembers --parent and --mirror: mesh-node --help',
    '',
    'Exit status: 0 joined, 2 damaged token or bad usage, 69 not reached or the clock is wrong,',
    '77 the token is used up, expired or for another mesh, or the key was revoked.',
  ].join('\n')}\n`
}
