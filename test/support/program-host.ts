/**
 * A process that runs many `mesh` and `mesh-node` command lines concurrently for one test file.
 *
 * Starting a separate process costs a second of CPU time for a daemon, and half that for a client. Running them in the
 * test process would be slower than here, because node:test tracks every promise.
 */
import { appendFileSync, readFileSync } from 'node:fs'
import { pino } from 'pino'
import { systemClock } from '../../src/base/clock.ts'
import { systemRandom } from '../../src/base/random.ts'
import type { Context, Output } from '../../src/client/invocation/context.ts'
import { runCommandLine } from '../../src/cli/dispatch/run-command-line.ts'
import { styleOf } from '../../src/client/text/style.ts'
import { systemConfigIo, type Env } from '../../src/node/config/config-io.ts'
import { startDaemon } from '../../src/node/daemon.ts'
import { createLogger } from '../../src/node/process/logging.ts'
import type { Signal } from '../../src/node/program/node-system.ts'
import { runNode } from '../../src/node/program/run-node.ts'
import type { DaemonInfoFile } from '../../src/wire/machines/node-file.ts'
import { SILENT } from '../cli/silent-output.ts'
import { MeshClock } from './clock/mesh-clock.ts'

export interface NodeLine {
  readonly argv: readonly string[]
  readonly env: Env
  /** Path of the file that receives the node's output. */
  readonly log: string
  /** Path of the clock file of the node's mesh. Without it, the node has the real clock. */
  readonly clock?: string
}

export interface ClientLine {
  readonly argv: readonly string[]
  readonly env: Readonly<Record<string, string>>
  readonly cwd: string
}

export interface Printed {
  readonly code: number
  readonly stdout: Uint8Array
  readonly stderr: Uint8Array
}

export type Order =
  | { readonly do: 'start'; readonly line: NodeLine }
  | { readonly do: 'stop'; readonly socket: string }
  | { readonly do: 'run'; readonly line: ClientLine }

/** A request to the host process. */
export type Question = Order & { readonly id: number }
export interface Answer {
  readonly id: number
  /** The result. For `start`, the node's output if it exited before it was ready. */
  readonly value: DaemonInfoFile | Printed | undefined
}

/** Running nodes by socket path. */
const nodes = new Map<string, { stop(): Promise<unknown> }>()

/** Clocks by the path of their file. */
const clocks = new Map<string, MeshClock>()

/** Starts a daemon, and resolves when it is ready or has exited. */
function start({ argv, env, log, clock }: NodeLine): Promise<DaemonInfoFile | Printed> {
  const ready = Promise.withResolvers<DaemonInfoFile | Printed>()
  const listeners: ((signal: Signal) => void)[] = []
  const write = (text: string): void => appendFileSync(log, text)
  const ended = runNode(argv, {
    env,
    io: systemConfigIo(env, { isTty: false }),
    clock:
      clock === undefined
        ? systemClock()
        : clocks.getOrInsertComputed(clock, () => new MeshClock(clock)),
    random: systemRandom(),
    pid: process.pid,
    out: write,
    err: write,
    readInput: () => Promise.resolve(''),
    createLogger: (options) =>
      createLogger(options, { env: {}, destination: pino.destination({ dest: log, sync: true }) }),
    loadDaemon: () =>
      Promise.resolve({
        async startDaemon(deps, config) {
          const daemon = await startDaemon(deps, config)
          nodes.set(daemon.ready.socket, { stop })
          ready.resolve(daemon.ready)
          return daemon
        },
      }),
    onSignal: (listener) => void listeners.push(listener),
    // An error that is not handled ends this process, and the test with it.
    onCrash: () => undefined,
    exit: (code) => process.exit(code),
  })
  let isStopped = false
  const stop = (): Promise<unknown> => {
    // The first signal waits for running builds; the second stops them.
    const signals = isStopped ? [] : (['SIGTERM', 'SIGTERM'] as const)
    isStopped = true
    for (const signal of signals) for (const listener of listeners) listener(signal)
    return ended
  }
  void ended.then((code) =>
    ready.resolve({ code, stdout: new Uint8Array(), stderr: readFileSync(log) }),
  )
  return ready.promise
}

async function run({ argv, env, cwd }: ClientLine): Promise<Printed> {
  const stdout: Buffer[] = []
  const stderr: Buffer[] = []
  const outputTo = (parts: Buffer[]): Output => ({
    ...SILENT,
    write: async (text) => void parts.push(Buffer.from(text)),
    style: styleOf(argv, env, false),
  })
  const context: Context = {
    clock: systemClock(),
    random: systemRandom(),
    env,
    cwd,
    pid: process.pid,
    stdout: outputTo(stdout),
    stderr: outputTo(stderr),
    // A getter, so that the empty stdin is opened only on demand.
    get stdin() {
      return process.stdin
    },
    onInterrupt: () => ({ [Symbol.dispose]: () => undefined }),
    become: () => Promise.reject(new Error('this test needs a process of its own')),
    leave: (code) => process.exit(code),
  }
  const code = await runCommandLine(context, argv)
  return { code, stdout: Buffer.concat(stdout), stderr: Buffer.concat(stderr) }
}

async function answer(order: Order): Promise<Answer['value']> {
  switch (order.do) {
    case 'start':
      return start(order.line)
    case 'run':
      return run(order.line)
    case 'stop':
      await nodes.get(order.socket)?.stop()
      return undefined
  }
}

process.on('message', (question: Question) => {
  void answer(question).then((value) => process.send?.({ id: question.id, value }))
})
// Exit with the test process, even if nodes are still running.
process.on('disconnect', () => process.exit())
