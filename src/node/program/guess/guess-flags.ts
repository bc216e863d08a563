/** Parses the `guess-env` command line: its own flags, and the daemon flags that affect what a worker offers. */
import { MeshError } from '../../../base/errors.ts'
import {
  checkLine,
  readCommandLine,
  type CommandLine,
  type OwnFlag,
} from '../../config/command-line.ts'

export interface GuessLine {
  /** A root directory to probe instead of this machine. */
  readonly root: string | undefined
  readonly form: 'text' | 'json' | 'toml'
  /** The flags of the daemon. */
  readonly line: CommandLine
}

const OWN: readonly OwnFlag[] = [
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

/** `argv` begins with the command. Throws MESH0002 and MESH0104. */
export function readGuessLine(argv: readonly string[]): GuessLine {
  const line = readCommandLine(argv.slice(1), OWN)
  const { own } = line
  const root = own.get('root')
  if (root === '') throw new MeshError('MESH0002', '--root needs a directory')
  if (own.has('json') && own.has('toml'))
    throw new MeshError('MESH0002', '--json and --toml exclude each other')
  checkLine('guess-env', line, { settings: OF_DAEMON, own: OWN })
  return { root, form: own.has('json') ? 'json' : own.has('toml') ? 'toml' : 'text', line }
}
