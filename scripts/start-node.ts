/** Starts `mesh-node` of a bundle: the script `main.cjs` beside this module. */
import { resetV8Flags } from '../src/node/process/v8-flags.ts'
import { runScript } from './kept-code.ts'

/** A daemon is ready by then. */
const KEEP_AFTER_MS = 5_000

// V8 takes compiled code only where its flags are those of the process that made it.
resetV8Flags()
keepLater(runScript(new URL('main.cjs', import.meta.url), 'mesh-node'))

function keepLater(keep: (() => void) | undefined): void {
  if (keep !== undefined) setTimeout(keep, KEEP_AFTER_MS).unref()
}
