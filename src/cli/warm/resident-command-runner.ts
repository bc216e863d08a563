/** Runs one command in the resident process: reads it from the socket, and sends back its output and exit status. */
import { AsyncLocalStorage } from 'node:async_hooks'
import { readlinkSync } from 'node:fs'
import type { Socket } from 'node:net'
import { constants } from 'node:os'
import { systemClock } from '../../base/clock.ts'
import { systemRandom } from '../../base/random.ts'
import { drained } from '../../io/async/drained.ts'
import type { Output } from '../../client/invocation/context.ts'
import { runCommandLine, findCommandSpec, printCommandError } from '../dispatch/run-command-line.ts'
import { styleOf } from '../../client/text/style.ts'
import type { CommandOptions, SpawningContext } from '../jobserver/command-process.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { NoticeThrottle } from './notice-throttle.ts'
import { hasCode } from '../../base/errors.ts'

const HEAD_BYTES = 5
/** Maximum frame size, larger than any process's arguments and environment. */
const FRAME_BYTES_MAX = 16 * 1024 * 1024
const HEARTBEAT_MS = 1_500
const SIZE_DEFAULT = { columns: 80, rows: 24 } as const
/** Arguments that the resident process cannot handle: stdin, /dev/fd paths, and JS or TS files (Node caches modules). */
const OF_CALLER = /^-$|(?:^|=)\/(?:dev\/(?:fd|std)|proc\/self)|\.[cm]?[jt]s$/

interface Call {
  readonly argv: readonly string[]
  readonly env: Readonly<Record<string, string>>
  readonly cwd: string
  readonly pid: number
  /** Set for compiles and builds, which the client runs elsewhere if this process falls silent or hangs up. */
  readonly isRepeatable: boolean
  readonly isTty: readonly [stdin: boolean, stdout: boolean, stderr: boolean]
}

/** The error that stops a command's remaining work after it exits or its caller disconnects. */
export class CommandExitedError extends Error {}

/** The currently executing command, used to attribute uncaught errors. */
export const currentCommand = new AsyncLocalStorage<ResidentCommandRunner>()

const toldLines = new NoticeThrottle()

export class ResidentCommandRunner {
  #call: Call | undefined
  readonly #socket: Socket
  readonly #isFull: boolean
  readonly #noResident: string | undefined
  readonly #gone = new AbortController()
  readonly #interrupts = new Set<() => void>()
  readonly #resizes: (() => void)[] = []
  #size: { columns: number; rows: number } = { ...SIZE_DEFAULT }
  /** Set while the client runs a child. It then reads no frames. */
  #onChildExit: ((body: Buffer) => void) | undefined
  #pieces: Buffer = Buffer.alloc(0)

  constructor(
    socket: Socket,
    { isFull, noResident }: { readonly isFull: boolean } & Pick<SpawningContext, 'noResident'>,
  ) {
    this.#noResident = noResident
    this.#socket = socket
    this.#isFull = isFull
    socket.on('error', () => {
      // The `close` event handles the disconnect.
    })
    socket.on('data', (bytes: Buffer) => this.#take(bytes))
  }

  /** Aborts the command because its caller has disconnected. */
  abandon(): void {
    this.#gone.abort(new CommandExitedError('the caller is gone'))
  }

  /** Reports an uncaught error and ends the command. */
  async fail(error: unknown): Promise<void> {
    if (this.#call === undefined || this.#gone.signal.aborted) return
    if (this.#call.isRepeatable) return void this.#socket.destroy()
    this.#end('X', await printCommandError(this.#contextOf(this.#call), this.#call.argv, error))
  }

  #take(bytes: Buffer): void {
    this.#pieces = this.#pieces.byteLength === 0 ? bytes : Buffer.concat([this.#pieces, bytes])
    while (this.#pieces.byteLength >= HEAD_BYTES) {
      const type = String.fromCharCode(this.#pieces.readUInt8(0))
      const end = HEAD_BYTES + this.#pieces.readUInt32LE(1)
      if (end > FRAME_BYTES_MAX) return void this.#socket.destroy()
      if (this.#pieces.byteLength < end) return
      const body = this.#pieces.subarray(HEAD_BYTES, end)
      this.#pieces = this.#pieces.subarray(end)
      if (type === 'R') void currentCommand.run(this, () => this.#run(readCall(body, this.#size)))
      else if (type === 'I') this.#interrupt(body.readUInt8(0))
      else if (type === 'E') this.#onChildExit?.(body)
      else if (type === 'W') {
        readSize(body.toString().replace('\0', ''), this.#size)
        for (const listener of this.#resizes) listener()
      }
    }
  }

  async #run(call: Call): Promise<void> {
    if (this.#isFull || needsProcess(call) || hasMoreRights(call.pid)) return this.#end('N', 0)
    this.#call = call
    this.#send('A', Buffer.alloc(0))
    const clock = systemClock()
    const beat = (): void => {
      if (this.#gone.signal.aborted) return
      if (this.#onChildExit === undefined) this.#send('A', Buffer.alloc(0))
      clock.setTimer(HEARTBEAT_MS, beat)
    }
    if (call.isRepeatable) clock.setTimer(HEARTBEAT_MS, beat)
    try {
      this.#end('X', await runCommandLine(this.#contextOf(call), call.argv))
    } catch (error) {
      // The caller has disconnected, so the error cannot be reported.
      if (!this.#gone.signal.aborted) throw error
    }
  }

  /** Delivers a signal to the command's listeners. Without listeners, the signal kills the command. */
  #interrupt(signal: number): void {
    const isHeard = signal === constants.signals.SIGINT || signal === constants.signals.SIGTERM
    if (!isHeard || this.#interrupts.size === 0) {
      this.#end('K', signal)
      return
    }
    // Acknowledge the signal, regardless of how the command handles it.
    this.#send('A', Buffer.alloc(0))
    try {
      for (const listener of this.#interrupts) listener()
    } catch (error) {
      if (!(error instanceof CommandExitedError)) throw error
    }
  }

  async #spawn(
    { words, env, open, onInterrupt }: CommandOptions,
    own: Call['env'],
  ): Promise<number> {
    const changes = Object.keys({ ...own, ...env })
      .filter((name) => env[name] !== own[name])
      .map((name) => (env[name] === undefined ? name : `${name}=${env[name]}`))
    this.#send(
      'S',
      fieldsOf([open?.path ?? '', ...(open?.at ?? ['', '']), ...changes, '', ...words]),
    )
    const exit = new Promise<Buffer>((resolve) => (this.#onChildExit = resolve))
    const [code = 0, gotInterrupt] = await raceWithAbort(exit, this.#gone.signal).finally(
      () => (this.#onChildExit = undefined),
    )
    if (gotInterrupt === 1) onInterrupt?.()
    return code
  }

  #contextOf({ argv, env, cwd, pid, isTty: [, out, err] }: Call): SpawningContext {
    const clock = systemClock()
    return {
      clock,
      random: systemRandom(),
      env,
      cwd,
      pid,
      noResident: this.#noResident,
      stdout: this.#outputOf('1', { argv, env, isTty: out }),
      stderr: this.#outputOf('2', { argv, env, isTty: err }),
      // Unused: commands that read stdin run in their own process.
      get stdin() {
        return process.stdin
      },
      isDue: (line) => toldLines.isDue(line, clock.nowMs()),
      gone: this.#gone.signal,
      onInterrupt: (listener) => {
        this.#interrupts.add(listener)
        return { [Symbol.dispose]: () => this.#interrupts.delete(listener) }
      },
      spawn: (options) => this.#spawn(options, env),
      become: (words, held) => {
        const program = fieldsOf(words)
        if (held === undefined || this.#socket.closed) {
          held?.[Symbol.dispose]()
          this.#end('L', program)
        } else {
          // A program that replaces the command inherits the socket, so `close` means that the program has exited.
          this.#socket.once('close', () => held[Symbol.dispose]())
          this.#send('H', program)
          this.abandon()
        }
        throw new CommandExitedError('the caller runs it')
      },
      leave: (code) => {
        this.#end('X', code)
        throw new CommandExitedError('the command has left')
      },
    }
  }

  #outputOf(
    type: '1' | '2',
    { argv, env, isTty }: Pick<Call, 'argv' | 'env'> & { readonly isTty: boolean },
  ): Output {
    return {
      write: async (text) => {
        this.#gone.signal.throwIfAborted()
        if (!this.#send(type, Buffer.from(text))) await drained(this.#socket)
      },
      isTty,
      columns: () => (isTty ? this.#size.columns : undefined),
      rows: () => (isTty ? this.#size.rows : undefined),
      style: styleOf(argv, env, isTty),
      onResize: (listener) => void this.#resizes.push(listener),
    }
  }

  #end(type: 'X' | 'K' | 'N' | 'L', value: number | Buffer): void {
    this.#send(type, typeof value === 'number' ? Buffer.from([value]) : value)
    this.#socket.end()
    this.abandon()
  }

  #send(type: string, body: Uint8Array): boolean {
    const head = Buffer.alloc(HEAD_BYTES)
    head.write(type, 0, 'latin1')
    head.writeUInt32LE(body.byteLength, 1)
    return !this.#socket.writable || this.#socket.write(Buffer.concat([head, body]))
  }
}

const fieldsOf = (words: readonly (string | number)[]): Buffer =>
  Buffer.from(words.map((word) => `${word}\0`).join(''))

/** Returns whether the command needs its own process because it uses state outside its `Context`. */
function needsProcess({ argv, isRepeatable, isTty: [, , stderr] }: Call): boolean {
  if (isRepeatable) return false
  if (argv.some((arg) => OF_CALLER.test(arg))) return true
  const process = findCommandSpec(argv)?.process
  return process === 'always' || (process === 'for progress' && stderr)
}

/** Under Landlock, a process may not inspect one that has more rights. The client makes the opposite check. */
function hasMoreRights(pid: number): boolean {
  try {
    readlinkSync(`/proc/${pid}/exe`)
    return false
  } catch (error) {
    return hasCode(error, 'EACCES')
  }
}

function readCall(body: Buffer, size: { columns: number; rows: number }): Call {
  const [terminals = '', window = '', cwd = '', count = '', ...words] = body
    .toString()
    .split('\0')
    .slice(0, -1)
  const [stdin, stdout, stderr, pid = 0, repeats] = terminals.split(' ').map(Number)
  readSize(window, size)
  const argc = Number(count)
  return {
    argv: words.slice(0, argc),
    env: Object.fromEntries(
      words.slice(argc).map((word) => {
        const at = word.indexOf('=')
        return [word.slice(0, at), word.slice(at + 1)]
      }),
    ),
    cwd,
    pid,
    isRepeatable: repeats === 1,
    isTty: [stdin === 1, stdout === 1, stderr === 1],
  }
}

/** Parses a terminal size. A terminal whose size was never set reports 0. */
function readSize(text: string, size: { columns: number; rows: number }): void {
  const [columns = 0, rows = 0] = text.split(' ').map(Number)
  size.columns = columns || SIZE_DEFAULT.columns
  size.rows = rows || SIZE_DEFAULT.rows
}
