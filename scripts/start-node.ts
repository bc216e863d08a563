/** Starts the bundled `mesh-node` from `main.cjs`. */
import { loadScript } from './kept-code.ts'

/** Delay before writing the code cache, long enough for the daemon to be ready. */
const KEEP_AFTER_MS = 5_000

const { run, keep } = loadScript(new URL('main.cjs', import.meta.url), 'mesh-node')
run()
if (keep !== undefined) setTimeout(keep, KEEP_AFTER_MS).unref()
