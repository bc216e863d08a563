/** The daemon's side of one runner (../sandbox/runner.c): a sandbox on a lender that runs one compile at a time. */
import { once } from 'node:events'
import { closeSync, mkdirSync, openSync } from 'node:fs'
import { createServer, type Socket } from 'node:net'
import type { Clock } from '../../base/clock.ts'
import type { CompileCommand } from '../../wire/work/moved-compiles.ts'
import type { Build, BuildEnd } from '../executor/executor.ts'
import type { Fact, MirrorFiles } from './mirror-files.ts'
import { StayError } from './stay.ts'

const MESSAGE_BYTES_MAX = 16 * 1024 * 1024
/** A compile that takes more than this many times its CPU time counts as delayed by the rest. */
const SLOWDOWN_MAX = 4

/** One compile on a runner. */
export class MirroredCompile {
  /** What was at each path that it may have changed. */
  readonly claims = new Map<string, Fact>()
  /** The entries of each directory that it has read. */
  readonly listed = new Map<string, readonly Fact[]>()
  /** Why the daemon has answered `no`. */
  refusal: unknown
  readonly #clock: Clock
  /** The time for which it has been seen to work. It stands still while the compile waits for files or for a CPU. */
  runMs = 0
  #cpuMs = 0
  #seenAtMs: number
  #waitedMs = 0

  constructor(clock: Clock) {
    this.#clock = clock
    this.#seenAtMs = clock.nowMs()
  }

  /** `cpuMs` is the CPU time of its present processes, and so falls when one exits. */
  advance(cpuMs: number): void {
    const nowMs = this.#clock.nowMs()
    const workedMs = SLOWDOWN_MAX * Math.abs(cpuMs - this.#cpuMs)
    this.runMs += Math.max(0, Math.min(nowMs - this.#seenAtMs - this.#waitedMs, workedMs))
    this.#cpuMs = cpuMs
    this.#seenAtMs = nowMs
    this.#waitedMs = 0
  }

  /** Leaves out the time until the result is disposed. */
  wait(): Disposable {
    const sinceMs = this.#clock.nowMs()
    return { [Symbol.dispose]: () => void (this.#waitedMs += this.#clock.nowMs() - sinceMs) }
  }
}

export interface RunnerExit {
  readonly isSuccess: boolean
  readonly cpuMs: number
  readonly programCount: number
  readonly hasEarlyMessages: boolean
  readonly factIds: Uint32Array
  readonly messages: Uint8Array
}

interface RunnerDeps {
  readonly files: MirrorFiles
  /** Starts the sandbox, which connects to the socket in the runner's directory. */
  readonly start: () => Build
}

export class CompileRunner {
  /** Resolves when no process of the runner is left. Never rejects. */
  readonly ended: Promise<BuildEnd>
  readonly #files: MirrorFiles
  readonly #build: Build
  #socket: Socket | undefined
  /** Messages from before the connection. */
  #unsent: Buffer[] = []
  #received: Buffer = Buffer.alloc(0)
  #current: (PromiseWithResolvers<RunnerExit> & { readonly compile: MirroredCompile }) | undefined
  #isOver = false

  constructor({ files, start }: RunnerDeps, directory: string) {
    this.#files = files
    mkdirSync(directory, { mode: 0o700 })
    // The path of a socket has at most 107 bytes.
    const directoryFd = openSync(directory, 'r')
    const server = createServer((socket) => this.#connected(socket))
    server.on('error', () => this.kill()).listen(`/proc/self/fd/${directoryFd}/socket`)
    this.#build = start()
    this.ended = this.#build.outcome.then(async ({ end }) => {
      this.#isOver = true
      this.#socket?.destroy()
      this.#current?.reject(new StayError('lender-lost', 'the lender has killed it'))
      await once(server.close(), 'close').catch(() => undefined)
      closeSync(directoryFd)
      return end
    })
  }

  get isUsable(): boolean {
    return !this.#isOver
  }

  /** Settles only when no process of the compile is left. */
  async run(command: CompileCommand, compile: MirroredCompile): Promise<RunnerExit> {
    const { umask, isTerminal, cwd, program, argv, env } = command
    this.#current = { ...Promise.withResolvers<RunnerExit>(), compile }
    this.#send(['run', umask, Number(isTerminal), cwd, program, argv.length, ...argv, ...env])
    try {
      return await this.#current.promise
    } finally {
      this.#current = undefined
    }
  }

  forget(path: string): void {
    this.#send(['forget', path])
  }

  kill(): void {
    this.#isOver = true
    this.#build.cancel()
  }

  #connected(socket: Socket): void {
    if (this.#socket !== undefined || this.#isOver) return void socket.destroy()
    this.#socket = socket
      .on('error', () => undefined)
      .on('data', (bytes: Buffer) => this.#take(bytes))
    for (const bytes of this.#unsent.splice(0)) socket.write(bytes)
  }

  #send(words: readonly (string | number)[]): void {
    const text = Buffer.from(`${words.join('\0')}\0`, 'latin1')
    // Native byte order, since both processes are on the same machine.
    const bytes = Buffer.concat([Buffer.from(Uint32Array.of(text.byteLength).buffer), text])
    if (this.#socket === undefined) this.#unsent.push(bytes)
    else if (this.#socket.writable) this.#socket.write(bytes)
  }

  #take(bytes: Buffer): void {
    let all = this.#received.length === 0 ? bytes : Buffer.concat([this.#received, bytes])
    for (;;) {
      const [length = Infinity] = all.length < 4 ? [] : numbersIn(all.subarray(0, 4))
      if (all.length < 4 + length) break
      this.#hear(all.subarray(4, 4 + length))
      all = all.subarray(4 + length)
    }
    this.#received = all
    if (all.length > MESSAGE_BYTES_MAX) this.kill()
  }

  #hear(message: Buffer): void {
    if (this.#current === undefined || this.#isOver) return this.kill()
    const { compile, resolve, reject } = this.#current
    let at = 0
    const next = (): string => message.toString('latin1', at, (at = message.indexOf(0, at) + 1) - 1)
    const kind = next()
    if (kind === 'ended') {
      const [status, cpuMs, programCount, early, idCount] = [next(), next(), next(), next(), next()]
      compile.advance(Number(cpuMs))
      const idsEnd = at + 4 * Number(idCount)
      return resolve({
        isSuccess: status === '0',
        cpuMs: Number(cpuMs),
        programCount: Number(programCount),
        hasEarlyMessages: early === '1',
        factIds: numbersIn(message.subarray(at, idsEnd)),
        messages: message.subarray(idsEnd),
      })
    }
    const word = next()
    if (kind === 'works') return compile.advance(Number(word))
    if (kind === 'stopped')
      return reject(
        compile.refusal ?? new StayError(word === 'native' ? word : 'unsupported', next()),
      )
    void this.#answer(compile, kind, word)
  }

  async #answer(compile: MirroredCompile, question: string, path: string): Promise<void> {
    const files = this.#files
    using _ = compile.wait()
    let answer: string | number = 'ok'
    try {
      if (question === 'write') compile.claims.set(path, files.claim(path))
      else if (question === 'list') compile.listed.set(path, await files.list(path))
      else if (files.isInput(path)) answer = 'input'
      else answer = (await files.look(path)).id
    } catch (error) {
      compile.refusal = error
      answer = 'no'
    }
    this.#send([answer])
    // The runner must not keep a fact that was dropped before it got it.
    if (typeof answer === 'number' && files.factOf(answer) === undefined) this.forget(path)
  }
}

const numbersIn = (bytes: Uint8Array): Uint32Array => new Uint32Array(new Uint8Array(bytes).buffer)
