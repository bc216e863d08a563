/** `mesh`: the process. Builds the real streams, clock and random numbers; the rest is run-command-line.ts. */
import { systemClock } from '../base/clock.ts'
import { hasCode } from '../base/errors.ts'
import { keepAlive } from '../base/keep-alive.ts'
import { systemRandom } from '../base/random.ts'
import { drained } from '../io/async/drained.ts'
import type { Context, Output } from '../client/invocation/context.ts'
import { runCommandLine, tellError } from './dispatch/run-command-line.ts'
import { styleOf } from '../client/text/style.ts'

/** Exit code of a program that writes to a closed pipe (128 + SIGPIPE). */
const EXIT_BROKEN_PIPE = 141
/** After the end of its command a process waits so long for what is still open, such as a timer of a generator. */
const LINGER_MS = 1_000
const COLUMNS_DEFAULT = 80
const ROWS_DEFAULT = 24

function makeContext(argv: readonly string[]): Context {
  return {
    clock: systemClock(),
    random: systemRandom(),
    env: process.env,
    cwd: workingDirectory(),
    pid: process.pid,
    stdout: makeOutput(process.stdout, argv),
    stderr: makeOutput(process.stderr, argv),
    // Touching it costs time; few commands do.
    get stdin() {
      return process.stdin
    },
    onInterrupt(listener) {
      process.on('SIGINT', listener)
      process.on('SIGTERM', listener)
      return {
        [Symbol.dispose]() {
          process.off('SIGINT', listener)
          process.off('SIGTERM', listener)
        },
      }
    },
    async become(words, held) {
      using _ = held
      const { runCommand } = await import('./jobserver/command-process.ts')
      const hasTerminal = process.stdout.isTTY || process.stderr.isTTY
      const { env } = process
      const { code, problem } = await runCommand({ words, env, cwd: process.cwd(), hasTerminal })
      if (problem !== undefined) console.error(`mesh: ${problem}`)
      return code
    },
    leave: (code) => process.exit(code),
  }
}

/** A removed working directory keeps its name: commands that need no file work, and others say which file they miss. */
function workingDirectory(): string {
  try {
    return process.cwd()
  } catch {
    return process.env['PWD'] ?? '/nonexistent'
  }
}

function makeOutput(stream: NodeJS.WriteStream, argv: readonly string[]): Output {
  stream.on('error', (error) => {
    if (!hasCode(error, 'EPIPE')) throw error
    // Nobody reads stdout any more, as in `mesh jobs | head`. Progress that nobody reads is no reason to stop.
    if (stream === process.stdout) process.exit(EXIT_BROKEN_PIPE)
  })
  return {
    async write(text) {
      if (!stream.write(text)) await drained(stream)
    },
    isTty: stream.isTTY,
    // A terminal that was never told its size says 0.
    columns: () => (stream.isTTY ? stream.columns || COLUMNS_DEFAULT : undefined),
    rows: () => (stream.isTTY ? stream.rows || ROWS_DEFAULT : undefined),
    style: styleOf(argv, process.env, stream.isTTY),
    onResize: (listener) => void stream.on('resize', listener),
  }
}

const argv = process.argv.slice(2)
const running = keepAlive()
const context = makeContext(argv)
async function endWith(error: unknown): Promise<void> {
  process.exit(await tellError(context, argv, error))
}
function linger(): void {
  context.clock.setTimer(LINGER_MS, () => {
    // A slow reader of a pipe still gets all that was written.
    if (process.stdout.writableLength + process.stderr.writableLength > 0) linger()
    else process.exit()
  })
}
// Node takes back what `nohup` has said, so bin/mesh tells it.
if (process.env['MESH_NOHUP'] === '1') process.on('SIGHUP', () => undefined)
process.on('uncaughtException', (error) => void endWith(error))
// In a bundle this module is a part of a script, which cannot wait.
void runCommandLine(context, argv).then((code) => {
  process.exitCode = code
  running[Symbol.dispose]()
  linger()
})
