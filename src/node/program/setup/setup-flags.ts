/** Parses the command lines of `calibrate`, `init`, `install-service` and `uninstall`. */
import { MeshError } from '../../../base/errors.ts'
import {
  checkCommandLine,
  readCommandLine,
  type CommandLine,
  type SubcommandFlag,
} from '../../config/command-line.ts'
import { isJobKind, JOB_KIND_NAMES, type JobKindName } from './job-kinds.ts'
import { parseUnset, UNSET } from './service-settings.ts'

export type SetupCommand = 'calibrate' | 'init' | 'install-service' | 'uninstall'

const JOBS: SubcommandFlag = { name: 'for', value: 'a kind of jobs' }
const OWN_FLAGS: Readonly<Record<SetupCommand, readonly SubcommandFlag[]>> = {
  calibrate: [JOBS, { name: 'json' }],
  init: [JOBS, { name: 'json' }, { name: 'yes' }, { name: 'force' }, { name: 'unit' }],
  'install-service': [{ name: 'print' }, UNSET],
  uninstall: [{ name: 'delete-data' }, { name: 'force' }, { name: 'json' }],
}
/** The daemon flags that each command accepts. */
const DAEMON_FLAGS: Readonly<Record<SetupCommand, readonly string[] | 'all'>> = {
  calibrate: ['data', 'config', 'help'],
  init: 'all',
  'install-service': 'all',
  uninstall: ['data', 'config', 'help'],
}

export interface SetupArgs {
  readonly command: SetupCommand
  readonly jobs: JobKindName | undefined
  readonly switches: ReadonlySet<string>
  readonly line: CommandLine
  /** The flags to remove from the service. */
  readonly unset: ReadonlySet<string>
}

/** Parses `argv`, whose first element is the subcommand's name. Throws MESH0002 and MESH0104. */
export function parseSetupArgs(command: SetupCommand, argv: readonly string[]): SetupArgs {
  const own = OWN_FLAGS[command]
  const words = argv.slice(1)
  const line = readCommandLine(command === 'init' ? withUnits(words) : words, own)
  const jobs = line.own.get(JOBS.name)
  checkCommandLine(command, line, { settings: DAEMON_FLAGS[command], own })
  return {
    command,
    jobs: jobs === undefined ? undefined : jobKind(jobs),
    switches: new Set(line.own.keys()),
    line,
    unset: parseUnset(line),
  }
}

/** Rewrites a bare `--boot` to `--unit`. With a value, `--boot` is the network boot address setting. */
const withUnits = (words: readonly string[]): string[] =>
  words.map((word, at) =>
    word === '--boot' && (words[at + 1] ?? '-').startsWith('-') ? '--unit' : word,
  )

function jobKind(word: string): JobKindName {
  if (isJobKind(word)) return word
  throw new MeshError('MESH0002', `--for ${JSON.stringify(word)}: no such kind of jobs`, {
    hints: [`one of ${JOB_KIND_NAMES.join(', ')}`],
  })
}
