/**
 * The client's side of `--standalone`: starts the user's private node, or shares the one that is running.
 *
 * The node lives as long as some command is connected to its hold socket (node/process/command-holds.ts), so it also
 * stops after a command that was killed.
 */
import { spawn, type ChildProcess } from 'node:child_process'
import { closeSync, mkdirSync, openSync, renameSync, statSync } from 'node:fs'
import { connect, type Socket } from 'node:net'
import { dirname, join } from 'node:path'
import * as z from 'zod'
import { sleep, type Clock } from '../../base/clock.ts'
import { isDiskFull, isErrorCode, MeshError, messageOf } from '../../base/errors.ts'
import { quoteIfNeeded } from '../../base/quote.ts'
import { HOLD_SOCKET_FILE, PRIVATE_DATA } from '../../wire/machines/node-file.ts'
import { printLines, type Context, type PrivateNode } from '../invocation/context.ts'
import { userCacheDirectory } from '../invocation/user-cache.ts'
import { readNodeInfoFile } from './find-socket.ts'

const MESH_NODE = join(import.meta.dirname, '../../../bin/mesh-node')
const LOG_FILE = 'node.log'
/** A larger log is renamed at the next start, and replaces the one that was renamed before. */
const LOG_BYTES_MAX = 1024 * 1024
const POLL_MS = 20
/** The pause after a start that found the directory locked by a node that is starting or stopping. */
const RETRY_MS = 500
const START_MS_MAX = 60_000
const STOP_MS_MAX = 30_000
const SLOW_START_MS = 5_000
const RESTARTS_MAX = 3

const Refusal = z.object({
  error: z.object({
    code: z.string(),
    message: z.string(),
    where: z.string().optional(),
    hints: z.array(z.string()),
  }),
})

/** A connection that the node has counted. */
interface Hold {
  readonly connection: Socket
  readonly pid: number
  /** The path of the node's API socket. */
  readonly socket: string
}

export class HeldPrivateNode implements PrivateNode, AsyncDisposable {
  readonly socket: string
  readonly #context: Context
  readonly #directory: string
  readonly #requests: string[] = []
  readonly #released = new AbortController()
  #connection: Socket
  #restarts = 0

  private constructor(context: Context, directory: string, { connection, socket }: Hold) {
    this.#context = context
    this.#directory = directory
    this.socket = socket
    this.#connection = connection
    this.#watch()
  }

  /** Resolves when the node is ready. Throws the node's own error if it cannot start, or MESH0101. */
  static async open(context: Context): Promise<HeldPrivateNode> {
    const directory = userCacheDirectory(context.env, 'standalone')
    return new HeldPrivateNode(context, directory, await holdNode(context, directory))
  }

  claim(requestId: string): void {
    this.#requests.push(requestId)
    this.#connection.write(`${requestId}\n`)
  }

  /** Waits until the node has exited, unless another command still uses it. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#released.abort()
    const connection = this.#connection
    if (connection.closed) return
    const limit = this.#context.clock.setTimer(STOP_MS_MAX, () => connection.destroy())
    await new Promise((resolve) => connection.once('close', resolve).end())
    limit.cancel()
  }

  /** Starts the node again if it dies. Its journal has the requests, and the API client reconnects by itself. */
  #watch(): void {
    const { signal } = this.#released
    const restart = async (): Promise<void> => {
      if (++this.#restarts > RESTARTS_MAX) throw new Error(`it has ended ${this.#restarts} times`)
      this.#connection = (await holdNode(this.#context, this.#directory, signal)).connection
      if (signal.aborted) return void this.#connection.destroy()
      for (const id of this.#requests) this.#connection.write(`${id}\n`)
      this.#watch()
    }
    this.#connection.once('close', () => {
      if (signal.aborted) return
      restart().catch(async (error: unknown) => {
        if (signal.aborted) return
        await printLines(this.#context.stderr, [
          `mesh: the private node was not started again: ${messageOf(error)}; see ${join(this.#directory, LOG_FILE)}`,
        ])
      })
    })
  }
}

async function holdNode(context: Context, directory: string, signal?: AbortSignal): Promise<Hold> {
  const { clock, stderr } = context
  const endMs = clock.nowMs() + START_MS_MAX
  const notice = clock.setTimer(SLOW_START_MS, () => {
    if (stderr.isTty) void stderr.write('mesh: the private node is still starting\n')
  })
  let started: StartedNode | undefined
  let startAtMs = 0
  try {
    while (clock.nowMs() < endMs) {
      const hold = await tryToHold(clock, directory, endMs)
      if (hold !== undefined) {
        // Another command's node has won the lock, so this one has not touched the data.
        if (started?.child.pid !== hold.pid) started?.child.kill('SIGKILL')
        return hold
      }
      if (started?.failure !== undefined) {
        if (started.failure.code !== 'MESH0105') throw started.failure
        started = undefined
        startAtMs = clock.nowMs() + RETRY_MS
      }
      if (clock.nowMs() >= startAtMs) started ??= startNode(context, directory)
      await sleep(clock, POLL_MS, signal)
    }
  } finally {
    notice.cancel()
    started?.child.stdin?.destroy()
    started?.child.stdout?.destroy()
  }
  throw unavailable(directory, `did not answer within ${START_MS_MAX / 1000} s`)
}

/** Returns undefined if no node listens, or if the node is stopping. */
async function tryToHold(
  clock: Clock,
  directory: string,
  endMs: number,
): Promise<Hold | undefined> {
  const file = await readNodeInfoFile(join(directory, PRIVATE_DATA))
  if (file === undefined) return undefined
  const connection = connect(join(dirname(file.socket), HOLD_SOCKET_FILE))
  const limit = clock.setTimer(endMs - clock.nowMs(), () => connection.destroy())
  return await new Promise<Hold | undefined>((resolve) => {
    // A `close` event follows each error.
    connection.on('error', () => undefined).on('close', () => resolve(undefined))
    connection.on('data', (greeting: Buffer) =>
      resolve({ connection, pid: Number(greeting.toString()), socket: file.socket }),
    )
  }).finally(() => limit.cancel())
}

interface StartedNode {
  readonly child: ChildProcess
  /** Set when the process has ended. */
  failure?: MeshError
}

/** The node does not stop before its stdin is closed. */
function startNode({ env }: Context, directory: string): StartedNode {
  const log = openLog(directory)
  // In a session of its own, the node gets no Ctrl-C, and so can still cancel the request.
  const child = spawn(MESH_NODE, ['standalone', directory, '--json'], {
    detached: true,
    cwd: '/',
    env,
    stdio: ['pipe', 'pipe', log],
  })
  closeSync(log)
  child.unref()
  const started: StartedNode = { child }
  let printed = ''
  child.stdout?.setEncoding('utf8').on('data', (text: string) => (printed += text))
  child.on('error', (error) => {
    started.failure ??= unavailable(directory, `was not started: ${messageOf(error)}`)
  })
  child.on('close', (code, signal) => {
    started.failure ??=
      refusalIn(printed, directory) ??
      unavailable(directory, `ended with ${signal ?? `exit code ${code}`}`)
  })
  return started
}

function openLog(directory: string): number {
  const path = join(directory, LOG_FILE)
  try {
    mkdirSync(directory, { recursive: true, mode: 0o700 })
    if ((statSync(path, { throwIfNoEntry: false })?.size ?? 0) > LOG_BYTES_MAX)
      renameSync(path, `${path}.1`)
    return openSync(path, 'a', 0o600)
  } catch (error) {
    if (isDiskFull(error)) throw error
    throw new MeshError('MESH0104', `the private node has no directory: ${messageOf(error)}`, {
      hints: ['set XDG_CACHE_HOME to a directory that you can write to'],
      cause: error,
    })
  }
}

function refusalIn(printed: string, directory: string): MeshError | undefined {
  const refusal = printed.endsWith('}\n') ? Refusal.safeParse(JSON.parse(printed)).data : undefined
  if (refusal === undefined) return undefined
  const { code, message, where, hints } = refusal.error
  if (!isErrorCode(code)) return undefined
  // The node's own advice on its files is about backups and the members of a mesh.
  const isDamaged = code !== 'MESH0503' && `${where} ${message}`.includes(directory)
  return new MeshError(code, `the private node did not start: ${message}`, {
    ...(where === undefined ? {} : { where }),
    hints: isDamaged ? [`it keeps only a cache: rm -rf ${quoteIfNeeded(directory)}`] : hints,
  })
}

const unavailable = (directory: string, what: string): MeshError =>
  new MeshError('MESH0101', `the private node ${what}`, {
    hints: [`its log is ${join(directory, LOG_FILE)}`],
  })
