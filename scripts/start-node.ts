/** Starts `mesh-node` of a bundle: the script `main.cjs` beside this module. */
import { setFlagsFromString } from 'node:v8'
import { setV8Flags } from '../src/node/process/v8-flags.ts'
import { loadScript } from './kept-code.ts'

/** A daemon is ready by then. */
const KEEP_AFTER_MS = 5_000
/** The modules of Node that a daemon needs to get ready. */
const MODULES =
  `assert child_process cluster crypto dns dns/promises fs/promises http net os perf_hooks timers/promises
  tty worker_threads`.split(/\s+/)

await start()

async function start(): Promise<void> {
  // V8 takes compiled code, Node's own as well, only where its flags are those with which the code was kept.
  setV8Flags('usual')
  const { run, keep } = await loadScript(new URL('main.cjs', import.meta.url), 'mesh-node', MODULES)
  setV8Flags('tuned')
  compileAddressPattern()
  run()
  if (keep !== undefined) setTimeout(keepAsUsual, KEEP_AFTER_MS, keep).unref()
}

/** Each `listen` uses Node's pattern of IPv6 addresses. V8 takes 1 ms to compile it, and 6 ms more to optimize it. */
function compileAddressPattern(): void {
  setFlagsFromString('--no-regexp-optimization')
  process.getBuiltinModule('node:net').isIPv6('')
  setFlagsFromString('--regexp-optimization')
}

function keepAsUsual(keep: () => void): void {
  setV8Flags('usual')
  keep()
  setV8Flags('tuned')
}
