/** Runs `mesh-node` as this process. Supplies the real randomness, streams and signals to run-node.ts. */
import { EXIT, hasCode } from '../base/errors.ts'
import { systemRandom } from '../base/random.ts'
import { decodeTextOrThrow } from '../base/text.ts'
import { collectBytes } from '../io/async/collect-bytes.ts'
import { systemConfigIo, captureEnvironment } from './config/config-io.ts'
import { keepHeapTrimmed } from './process/trim-heap.ts'
import { createLogger } from './process/logging.ts'
import { hasTerminal } from './process/reload.ts'
import type { ProcessServices } from './program/node-system.ts'
import { runNode } from './program/run-node.ts'
import { openTerminal } from './program/setup/terminal.ts'

export function runMain({
  clock,
  loadDaemon,
}: Pick<ProcessServices, 'clock' | 'loadDaemon'>): void {
  process.stdout.on('error', (error) => {
    // The daemon keeps running if the reader of its stdout goes away.
    if (!hasCode(error, 'EPIPE', 'ECONNRESET')) throw error
  })
  // Ignore stderr write errors, e.g. from a full disk: there is nowhere to report them.
  process.stderr.on('error', () => undefined)

  keepHeapTrimmed(clock)
  const env = captureEnvironment()
  const hadTerminal = process.stderr.isTTY && hasTerminal()
  // If the event loop drains before `runNode` settles, exit with an internal error.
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
    readInput: async (bytesMax) =>
      decodeTextOrThrow(await collectBytes(process.stdin, bytesMax), 'stdin'),
    createLogger: (options) => createLogger(options, { env }),
    loadDaemon,
    onSignal(listener) {
      process.on('SIGTERM', listener)
      process.on('SIGINT', listener)
    },
    onReload(listener) {
      process.on('SIGHUP', () => {
        // SIGHUP from a closed terminal stops the daemon; any other SIGHUP reloads the configuration.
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
      process.execve?.(
        process.execPath,
        [process.execPath, ...process.execArgv, main, ...argv],
        env,
      )
    },
    exit: (status) => process.exit(status),
  })
  // Exit without waiting for connections to close. The bundle is a script, so top-level `await` is unavailable.
  void ended.then((code) => process.exit(code))
}
