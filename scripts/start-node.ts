/** Starts `mesh-node` of a bundle: the script `main.cjs` beside this module. */
import { loadScript } from './kept-code.ts'

/** A daemon is ready by then. */
const KEEP_AFTER_MS = 5_000

const { run, keep } = loadScript(new URL('main.cjs', import.meta.url), 'mesh-node')
run()
if (keep !== undefined) setTimeout(keep, KEEP_AFTER_MS).unref()
