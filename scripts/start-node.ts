/** Starts `mesh-node` of a bundle: the script `main.cjs` beside this module. */
import { setV8Flags } from '../src/node/process/v8-flags.ts'
import { runScript } from './kept-code.ts'

/** A daemon is ready by then. */
const KEEP_AFTER_MS = 5_000

// V8 takes compiled code only where its flags are those with which the code was kept.
setV8Flags('usual')
keepLater(runScript(new URL('main.cjs', import.meta.url), 'mesh-node'))

function keepLater(keep: (() => void) | undefined): void {
  if (keep === undefined) return
  setTimeout(() => {
    setV8Flags('usual')
    keep()
    setV8Flags('tuned')
  }, KEEP_AFTER_MS).unref()
}
