/** Parses the command line of a test program. */
import { parseArgs, type ParseArgsConfig } from 'node:util'
import { messageOf } from '../../src/base/errors.ts'

/** Prints the usage and exits: with 0 for `--help`, and with 2 for a wrong option. */
export function parseOrExit<T extends ParseArgsConfig>(
  usage: string,
  config: T,
): ReturnType<typeof parseArgs<T>> {
  if (process.argv.includes('--help')) {
    console.log(usage.trim())
    process.exit(0)
  }
  try {
    return parseArgs(config)
  } catch (error) {
    console.error(`${messageOf(error).split('. To specify')[0]}\n${usage.trim()}`)
    process.exit(2)
  }
}
