/** Starts the bundled node-main.ts with a code cache, as scripts/start-node.ts starts `mesh-node`. */
import { loadScript } from '../../scripts/kept-code.ts'

/** Few daemons of a test live much longer. */
const KEEP_AFTER_MS = 2_000

const { run, keep } = loadScript(new URL('node/injected.cjs', import.meta.url), 'injected-node')
run()
if (keep !== undefined) setTimeout(keep, KEEP_AFTER_MS).unref()
