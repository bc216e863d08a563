/** Dispatches the `mesh-node` setup commands: `calibrate`, `init`, `install-service` and `uninstall`. */
import { constants } from 'node:os'
import { EXIT } from '../../../base/errors.ts'
import { calibrate } from './calibrate.ts'
import { init } from './init/init.ts'
import { installService } from './install-service.ts'
import { wordWrapText } from '../../../base/word-wrap.ts'
import { parseSetupArgs, type SetupCommand, type SetupArgs } from './setup-flags.ts'
import { setupHelp } from './setup-help.ts'
import type { SetupProcessServices } from './setup-system.ts'
import { uninstall } from './uninstall.ts'

/** Runs a setup subcommand and returns the exit code. `argv[0]` is the subcommand's name. */
export async function runSetup(
  command: SetupCommand,
  argv: readonly string[],
  system: SetupProcessServices,
): Promise<number> {
  const setup = parseSetupArgs(command, argv)
  if (setup.line.flags.has('help')) {
    system.out(wordWrapText(setupHelp(command), system.columns))
    return EXIT.ok
  }
  const ending = new AbortController()
  let exit: number | undefined
  system.onSignal((signal) => {
    exit = 128 + constants.signals[signal]
    ending.abort(new Error(signal))
  })
  try {
    return await run(setup, system, ending.signal)
  } catch (error) {
    if (exit === undefined) throw error
    system.err('\nended: nothing was written\n')
    return exit
  }
}

async function run(
  setup: SetupArgs,
  system: SetupProcessServices,
  signal: AbortSignal,
): Promise<number> {
  switch (setup.command) {
    case 'calibrate':
      return calibrate(setup, system, signal)
    case 'init':
      return init(setup, system, signal)
    case 'install-service':
      return installService(setup, system)
    case 'uninstall':
      return uninstall(setup, system)
  }
}
