/**
 * A process that runs the command lines of `mesh` and `mesh-node` for one test file, many of them at once.
 *
 * A process of its own costs a daemon a second of processor time before it does anything, a client half of that. The
 * process of the test would cost more than this one: node:test follows each promise that is made there.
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
import type { NodeFile } from '../../src/wire/machines/node-file.ts'
import { SILENT } from '../cli/silent-output.ts'

export interface NodeLine {
  readonly argv: readonly string[]
  readonly env: Env
  /** The file that gets what the process would write. */
  readonly log: string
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

/** What is sent here, and the answer to it. */
export type Question = Order & { readonly id: number }
export interface Answer {
  readonly id: number
  /** Of `start`: what was printed where the node ended before it was ready. */
  readonly value: NodeFile | Printed | undefined
}

/** By the path of their sockets. */
const nodes = new Map<string, { stop(): Promise<unknown> }>()

/** Resolves when the daemon is ready, or has ended before. */
function start({ argv, env, log }: NodeLine): Promise<NodeFile | Printed> {
  const ready = Promise.withResolvers<NodeFile | Printed>()
  const listeners: ((signal: Signal) => void)[] = []
  const write = (text: string): void => appendFileSync(log, text)
  const ended = runNode(argv, {
    env,
    io: systemConfigIo(env, { isTty: false }),
    clock: systemClock(),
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
    // The first signal lets builds end, the second one does not wait for them.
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
    // Read only where a command asks for it; it is empty.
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
// The test has ended, whatever it left here.
process.on('disconnect', () => process.exit())
