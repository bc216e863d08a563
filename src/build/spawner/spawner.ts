/**
 * The daemon's side of the spawner (../sandbox/spawner.c): a small process that starts builds, writes their logs, and
 * ends them all when this process is gone.
 */
import { spawn, type ChildProcess } from 'node:child_process'
import { constants } from 'node:os'
import { basename } from 'node:path'
import { Duplex } from 'node:stream'
import { getSystemErrorName } from 'node:util'
import { SEARCH_PATH } from '../../io/fs/tool-path.ts'

const STDERR_CHARS_MAX = 2000

export interface SpawnedLog {
  readonly path: string
  readonly sizeBytesMax: number
  /** `sizeBytes` are in the log; `isOutput` says that the build wrote something, and not only mesh itself. */
  readonly onGrowth: (sizeBytes: number, isOutput: boolean) => void
  /** The log has reached its limit; what comes now is not kept. */
  readonly onFull: () => void
  /** The log cannot be written; `code` is the name of the system's error. */
  readonly onBroken: (code: string) => void
}

/** How the first process of a build ended. */
export interface SpawnedEnd {
  readonly code: number | null
  readonly signal?: number
  /** The lines that the sandbox reported. */
  readonly report: string
  /** Why nothing is known of it: it did not start, or the spawner is gone. */
  readonly problem?: string
}

/** One build of the spawner, from the first record of its log to the last. */
export class SpawnedBuild {
  readonly #name: string
  readonly #log: SpawnedLog | undefined
  readonly #order: (...words: readonly string[]) => void
  readonly #started = Promise.withResolvers<number | undefined>()
  readonly #over = Promise.withResolvers<SpawnedEnd>()
  readonly #closed = Promise.withResolvers<void>()
  #report = ''
  #sizeBytesMax: number
  #isClosed = false
  isStarted = false
  /** Of the log. */
  sizeBytes = 0

  constructor(
    name: string,
    log: SpawnedLog | undefined,
    order: (...words: readonly string[]) => void,
  ) {
    this.#name = name
    this.#log = log
    this.#order = order
    this.#sizeBytesMax = log?.sizeBytesMax ?? 0
    order('log', name, log?.path ?? '-', `${this.#sizeBytesMax}`)
  }

  /** The first process has ended, and its sandbox has said all. */
  get over(): Promise<SpawnedEnd> {
    return this.#over.promise
  }
  /** Whether the spawner has closed the log. */
  get isClosed(): boolean {
    return this.#isClosed
  }
  /** All that the build wrote is in the log. */
  get closed(): Promise<void> {
    return this.#closed.promise
  }

  /**
   * Resolves to the first process; undefined where none could be started, which `over` explains. With `isInit` that
   * process is the first of a new pid namespace.
   */
  start(words: readonly string[], { isInit = false } = {}): Promise<number | undefined> {
    this.isStarted = true
    this.#order(isInit ? 'start-init' : 'start', this.#name, ...words)
    return this.#started.promise
  }
  note(line: string): void {
    this.#order('note', this.#name, line)
  }
  limitLog(sizeBytesMax: number): void {
    if (sizeBytesMax === this.#sizeBytesMax) return
    this.#sizeBytesMax = sizeBytesMax
    this.#order('limit', this.#name, `${sizeBytesMax}`)
  }
  /** Nothing more is read of its output. */
  close(): void {
    if (!this.#isClosed) this.#order('close', this.#name)
  }

  /** Takes an answer of the spawner; false after the last one. */
  hear(kind: string, [word = '', ...rest]: readonly string[]): boolean {
    const number = Number(word)
    switch (kind) {
      case 'grew':
      case 'closed':
        if (number > this.sizeBytes) this.#log?.onGrowth(number, rest[0] === '1')
        this.sizeBytes = number
        this.#isClosed = kind === 'closed'
        if (this.#isClosed) this.#closed.resolve()
        return !this.#isClosed
      case 'full':
        this.#log?.onFull()
        return true
      case 'broken':
        this.#log?.onBroken(getSystemErrorName(-number))
        return true
      case 'started':
        this.#started.resolve(number)
        return true
      case 'told':
        this.#report += `${Buffer.from([word, ...rest].join(' '), 'latin1').toString()}\n`
        return true
      case 'ended':
        this.#end(word, Number(rest[0]))
        return true
      default:
        throw new Error(`the spawner says "${kind}"`)
    }
  }

  /** The spawner is gone. */
  lose(problem: string): void {
    this.#started.resolve(undefined)
    this.#over.resolve({ code: null, report: this.#report, problem })
    this.#closed.resolve()
  }

  #end(how: string, number: number): void {
    const report = this.#report
    if (how === 'failed') {
      this.#started.resolve(undefined)
      const problem = `starting the build: ${getSystemErrorName(-number)}`
      this.#over.resolve({ code: null, report, problem })
    } else if (how === 'signalled') this.#over.resolve({ code: null, signal: number, report })
    else this.#over.resolve({ code: number, report })
  }
}

export class Spawner implements AsyncDisposable {
  readonly #ended: Promise<void>
  /** Undefined where the process could not be started. */
  readonly #channel: Duplex | undefined
  readonly #builds = new Map<string, SpawnedBuild>()
  readonly #fifos: ((errno: number) => void)[] = []
  #orders: Buffer[] = []
  #rest = ''
  #last = ''
  #problem: string | undefined

  /** `program` is that of helper-program.ts. It works in `directory`, by which people know whose it is. */
  constructor(program: string, directory: string) {
    const child = spawn(program, [], {
      stdio: ['ignore', 'ignore', 'pipe', 'pipe'],
      // A sealed build sees the name of this process.
      argv0: basename(program),
      env: { PATH: SEARCH_PATH, MESH_SPAWNER: '1' },
      cwd: directory,
      detached: true,
    })
    // Without descriptors for pipes there is no list of them.
    const channel = (child as Partial<ChildProcess>).stdio?.[3]
    this.#channel = channel instanceof Duplex ? channel : undefined
    this.#channel?.on('error', () => {
      // The process is gone, as its `close` tells.
    })
    this.#channel?.on('data', (bytes: Buffer) => this.#take(bytes))
    let stderr = ''
    child.stderr?.setEncoding('utf8').on('data', (text: string) => {
      stderr = (stderr + text).slice(-STDERR_CHARS_MAX)
    })
    this.#ended = new Promise((resolve) => {
      child.once('error', (error) => resolve(this.#end(`starting the spawner: ${error.message}`)))
      child.once('close', (code, signal) => {
        const why = [this.#last, stderr.trim()].filter(Boolean).join(': ')
        resolve(this.#end(`the spawner ended with ${code ?? signal}${why && `: ${why}`}`))
      })
    })
  }

  /** Why it is gone; undefined while it is there. */
  get problem(): string | undefined {
    return this.#problem
  }

  /** Begins a build, of which there is no other with this name. The times in its log count from this call. */
  open(name: string, log: SpawnedLog | undefined): SpawnedBuild {
    const build = new SpawnedBuild(name, log, (...words) => this.#send(words))
    if (this.#problem === undefined) this.#builds.set(name, build)
    else build.lose(this.#problem)
    return build
  }

  /** Makes FIFOs, which Node cannot. */
  async makeFifos(paths: readonly string[]): Promise<void> {
    if (this.#problem !== undefined) throw new Error(this.#problem)
    const errno = await new Promise<number>((resolve) => {
      this.#fifos.push(resolve)
      this.#send(['fifo', '-', ...paths])
    })
    if (errno !== 0) throw new Error(`making FIFOs: ${getSystemErrorName(-errno)}`)
  }

  /** Ends what it still runs. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#channel?.end()
    await this.#ended
  }

  /** Each write wakes the spawner, so orders are gathered until pending promises have run: a build starts with one write. */
  #send(words: readonly string[]): void {
    const text = Buffer.from(`${words.join('\0')}\0`)
    // Both processes are on one machine, whatever the order of its bytes is.
    const head = Buffer.from(new Uint32Array([text.byteLength]).buffer)
    if (this.#orders.length === 0) process.nextTick(() => this.#flush())
    this.#orders.push(head, text)
  }

  #flush(): void {
    const orders = this.#orders
    this.#orders = []
    if (this.#channel?.writable === true) this.#channel.write(Buffer.concat(orders))
  }

  #take(bytes: Buffer): void {
    const lines = (this.#rest + bytes.toString('latin1')).split('\n')
    this.#rest = lines.pop() ?? ''
    for (const line of lines) this.#hear(line)
  }

  #hear(line: string): void {
    const [kind = '', name = '', ...words] = line.split(' ')
    const build = this.#builds.get(name)
    if (kind === 'made') this.#fifos.shift()?.(Number(name))
    // It tells why it gives up.
    else if (build === undefined) this.#last = line
    else if (!build.hear(kind, words)) this.#builds.delete(name)
  }

  /** Whoever waits for it hears why it is gone. */
  #end(problem: string): void {
    this.#problem = problem
    for (const resolve of this.#fifos) resolve(constants.errno.EPIPE)
    for (const build of this.#builds.values()) build.lose(problem)
    this.#builds.clear()
  }
}
