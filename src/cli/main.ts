/** The entry point of `mesh`. Sets up the real streams, clock and randomness, then calls run-command-line.ts. */
import { systemClock } from '../base/clock.ts'
import { hasCode } from '../base/errors.ts'
import { keepAlive } from '../base/keep-alive.ts'
import { systemRandom } from '../base/random.ts'
import { drained } from '../io/async/drained.ts'
import type { Context, Output } from '../client/invocation/context.ts'
import { runCommandLine, printCommandError } from './dispatch/run-command-line.ts'
import { callerEnvironment } from './terminal/caller-environment.ts'
import { styleOf } from '../client/text/style.ts'

/** Exit code of a program that writes to a closed pipe (128 + SIGPIPE). */
const EXIT_BROKEN_PIPE = 141
/** How long to wait for open handles, such as a generator's timer, before forcing an exit. */
const LINGER_MS = 1_000
const COLUMNS_DEFAULT = 80
const ROWS_DEFAULT = 24

/** The signal that has ended a program which ran in the place of this process. */
let fatalSignal: number | undefined

/** A shell raises it, since Node handles several signals itself, and would leave a core dump of its own. */
function dieBy(signal: number): void {
  const script = `ulimit -c 0; kill -${signal} $$; exit ${128 + signal}`
  // The shell would inherit that Node ignores these, but it inherits no handler.
  for (const name of ['SIGPIPE', 'SIGXFSZ']) process.on(name, () => undefined)
  process.execve?.('/bin/sh', ['sh', '-c', script], {})
}

function makeContext(argv: readonly string[]): Context {
  const env = callerEnvironment()
  return {
    clock: systemClock(),
    random: systemRandom(),
    env,
    cwd: workingDirectory(),
    pid: process.pid,
    noResident: process.env['MESH_NO_RESIDENT'],
    stdout: makeOutput(process.stdout, argv),
    stderr: makeOutput(process.stderr, argv),
    // Lazy, because initializing stdin is slow and few commands need it.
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
      const { code, signal, problem } = await runCommand({
        words,
        env,
        cwd: process.cwd(),
        hasTerminal,
      })
      fatalSignal = signal
      if (problem !== undefined) console.error(`mesh: ${problem}`)
      return code
    },
    leave: (code) => process.exit(code),
  }
}

/** Returns the working directory, or `$PWD` if it was deleted, so that commands that need no files still work. */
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
    // Exit when stdout is closed, as in `mesh jobs | head`. A closed stderr only loses progress output.
    if (stream === process.stdout) process.exit(EXIT_BROKEN_PIPE)
  })
  return {
    async write(text) {
      if (!stream.write(text)) await drained(stream)
    },
    isTty: stream.isTTY,
    // A terminal whose size was never set reports 0.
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
  process.exit(await printCommandError(context, argv, error))
}
function linger(): void {
  context.clock.setTimer(LINGER_MS, () => {
    // Do not exit while output is still buffered for a slow reader.
    if (process.stdout.writableLength + process.stderr.writableLength > 0) linger()
    else process.exit()
  })
}
// Node resets the SIGHUP disposition set by `nohup`, so bin/mesh passes it in a variable.
if (process.env['MESH_NOHUP'] === '1') process.on('SIGHUP', () => undefined)
process.on('uncaughtException', (error) => void endWith(error))
async function run(): Promise<number> {
  const socket = process.env['MESH_BUILD_SOCKET']
  await using _ = socket
    ? await (await import('./warm/build-server.ts')).serveBuild(socket, context)
    : null
  return await runCommandLine(context, argv)
}
// The bundle is a script, so top-level await is not available.
void run().then((code) => {
  if (fatalSignal !== undefined && code === 128 + fatalSignal) dieBy(fatalSignal)
  process.exitCode = code
  running[Symbol.dispose]()
  linger()
})
