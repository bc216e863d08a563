/** Parses the `guess-env` command line: its own flags, and the daemon flags that affect what a worker offers. */
import { MeshError } from '../../../base/errors.ts'
import {
  checkCommandLine,
  readCommandLine,
  type CommandLine,
  type SubcommandFlag,
} from '../../config/command-line.ts'

export interface GuessEnvArgs {
  /** A root directory to probe instead of this machine. */
  readonly root: string | undefined
  readonly form: 'text' | 'json' | 'toml'
  readonly line: CommandLine
}

const OWN: readonly SubcommandFlag[] = [
  { name: 'root', value: 'a directory' },
  { name: 'json' },
  { name: 'toml' },
]
const OF_DAEMON = [
  'data',
  'config',
  'cpus',
  'memory',
  'facts',
  'feature',
  'system',
  'isolation',
  'vm',
  'vm-kernel',
  'help',
]

/** Parses `argv`, whose first element is the subcommand's name. Throws MESH0002 and MESH0104. */
export function parseGuessEnvArgs(argv: readonly string[]): GuessEnvArgs {
  const line = readCommandLine(argv.slice(1), OWN)
  const { own } = line
  const root = own.get('root')
  if (root === '') throw new MeshError('MESH0002', '--root needs a directory')
  if (own.has('json') && own.has('toml'))
    throw new MeshError('MESH0002', '--json and --toml exclude each other')
  checkCommandLine('guess-env', line, { settings: OF_DAEMON, own: OWN })
  return { root, form: own.has('json') ? 'json' : own.has('toml') ? 'toml' : 'text', line }
}
