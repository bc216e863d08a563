/** `mesh-node`: the process. Builds the real clock, random numbers, streams and signals; the rest is run-node.ts. */
import { systemClock } from '../base/clock.ts'
import { EXIT, hasCode } from '../base/errors.ts'
import { systemRandom } from '../base/random.ts'
import { textOf } from '../base/text.ts'
import { collectBytes } from '../io/async/collect-bytes.ts'
import { systemConfigIo, takeEnvironment } from './config/config-io.ts'
import { trimHeapWhenIdle } from './process/trim-heap.ts'
import { createLogger } from './process/logging.ts'
import { hasTerminal } from './process/reload.ts'
import { runNode } from './program/run-node.ts'
import { openTerminal } from './program/setup/terminal.ts'

process.stdout.on('error', (error) => {
  // Nobody reads any more; a daemon goes on without.
  if (!hasCode(error, 'EPIPE', 'ECONNRESET')) throw error
})
// Perhaps a file on a full disk. There is nowhere to say so.
process.stderr.on('error', () => undefined)

const clock = systemClock()
trimHeapWhenIdle(clock)
const env = takeEnvironment()
const hadTerminal = process.stderr.isTTY && hasTerminal()
// Should the event loop run empty before the end, then something was forgotten.
process.exitCode = EXIT.internal
const ended = runNode(process.argv.slice(2), {
  env,
  io: systemConfigIo(env, { isTty: process.stderr.isTTY }),
  clock,
  random: systemRandom(),
  pid: process.pid,
  out: (text) => process.stdout.write(text),
  columns: process.stdout.isTTY ? process.stdout.columns || undefined : undefined,
  err: (text) => process.stderr.write(text),
  readInput: async (bytesMax) => textOf(await collectBytes(process.stdin, bytesMax), 'stdin'),
  createLogger: (options) => createLogger(options, { env }),
  loadDaemon: () => import('./daemon.ts'),
  onSignal(listener) {
    process.on('SIGTERM', listener)
    process.on('SIGINT', listener)
  },
  onReload(listener) {
    process.on('SIGHUP', () => {
      // A terminal that is closed ends what runs in it, as ever.
      if (hadTerminal && !hasTerminal()) process.kill(process.pid, 'SIGTERM')
      else listener()
    })
  },
  openTerminal: () => openTerminal(process.stdin, process.stderr),
  onCrash(listener) {
    process.on('uncaughtException', listener)
    process.on('unhandledRejection', listener)
  },
  replace(argv) {
    const [, main = ''] = process.argv
    process.execve?.(process.execPath, [process.execPath, ...process.execArgv, main, ...argv], env)
  },
  exit: (status) => process.exit(status),
})
// Connections that close slowly do not hold the process. In a bundle this is a script, which has no `await` here.
void ended.then((code) => process.exit(code))
