/** Runs programs in a shared `program-host.ts` process, which starts on first use. */
import { fork, type ChildProcess } from 'node:child_process'
import type { DaemonInfoFile } from '../../src/wire/machines/node-file.ts'
import type { Answer, ClientLine, NodeLine, Order, Printed } from './program-host.ts'
import { PROGRAM_HOST } from './programs.ts'
import { V8_FLAGS } from './v8-flags.ts'

interface Waiting {
  resolve(value: Answer['value']): void
  reject(error: Error): void
}

let host: ChildProcess | undefined
let count = 0
const waiting = new Map<number, Waiting>()

function startHost(): ChildProcess {
  const child = fork(PROGRAM_HOST, {
    execArgv: V8_FLAGS,
    serialization: 'advanced',
    stdio: ['ignore', 'inherit', 'inherit', 'ipc'],
  })
  child.on('message', ({ id, value }: Answer) => {
    waiting.get(id)?.resolve(value)
    waiting.delete(id)
    if (waiting.size === 0) child.channel?.unref()
  })
  child.once('exit', (code, signal) => {
    host = undefined
    for (const question of waiting.values())
      question.reject(new Error(`the process of the programs ended with ${code ?? signal}`))
    waiting.clear()
  })
  child.unref()
  // Waiting for its end adds its CPU time to that of this process.
  process.once('beforeExit', () => {
    child.ref()
    if (child.connected) child.disconnect()
  })
  return child
}

function ask(order: Order): Promise<Answer['value']> {
  const child = (host ??= startHost())
  const id = count++
  // The channel keeps this process alive only while a request is pending.
  child.channel?.ref()
  return new Promise((resolve, reject) => {
    waiting.set(id, { resolve, reject })
    child.send({ ...order, id })
  })
}

/** Starts a node. If it exits before it is ready, returns its exit code and output. */
export async function startNode(line: NodeLine): Promise<DaemonInfoFile | Printed> {
  const started = await ask({ do: 'start', line })
  if (started === undefined) throw new Error('a node told nothing')
  return started
}

/** Stops a node and its builds. */
export async function stopNode({ socket }: DaemonInfoFile): Promise<void> {
  await ask({ do: 'stop', socket })
}

export async function runClient(line: ClientLine): Promise<Printed> {
  const printed = await ask({ do: 'run', line })
  if (printed === undefined || !('stdout' in printed)) throw new Error('a client printed nothing')
  return printed
}
