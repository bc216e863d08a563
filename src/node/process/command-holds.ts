/**
 * Ties a private node to the commands that use it. Each holds a connection, which the kernel closes however the command
 * ends. The node then cancels that command's requests, and stops after the last one.
 */
import { once } from 'node:events'
import { rm } from 'node:fs/promises'
import { createServer, type Socket } from 'node:net'
import { createInterface } from 'node:readline'
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'

/** A command whose node was killed has this time to reconnect, before its requests count as abandoned. */
export const RECLAIM_MS = 5_000
const HOLDS_MAX = 1_024

export interface ActiveRequests {
  ids(): string[]
  cancel(id: string): Promise<void>
}

interface HoldDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly requests: ActiveRequests
  readonly pid: number
}

interface HoldOptions {
  readonly path: string
  /** Resolves when the command that started the node has connected or ended. The node waits for that. */
  readonly started: Promise<unknown>
  /** Called once, when no command is left and all requests are cancelled. */
  readonly onUnused: () => void
}

/** Listens at `path`. The caller must hold the lock of the data directory. */
export async function acceptHolds(
  { clock, log, requests, pid }: HoldDeps,
  { path, started, onUnused }: HoldOptions,
): Promise<void> {
  /** The request ids of each connected command. */
  const holds = new Map<Socket, Set<string>>()
  let isStarting = true
  const cancel = async (isAbandoned: (id: string) => boolean): Promise<void> => {
    const cancelling = requests.ids().filter(isAbandoned)
    await Promise.all(cancelling.map((id) => requests.cancel(id))).catch((error: unknown) =>
      log.warn({ err: error }, 'an abandoned request was not cancelled'),
    )
  }
  const stopIfUnused = (): boolean => {
    if (isStarting || holds.size > 0) return false
    reclaim.cancel()
    server.close()
    void cancel(() => true).then(onUnused)
    return true
  }
  const release = (socket: Socket): void => {
    const own = holds.get(socket)
    if (own === undefined) return
    holds.delete(socket)
    // The last command's connection stays open, so that the command can wait for this process to exit.
    if (!stopIfUnused()) void cancel((id) => own.has(id)).then(() => socket.destroy())
  }
  const server = createServer({ allowHalfOpen: true }, (socket) => {
    const own = new Set<string>()
    holds.set(socket, own)
    createInterface({ input: socket })
      .on('line', (id) => own.add(id))
      .on('error', () => release(socket))
      .on('close', () => release(socket))
    socket.on('error', () => release(socket))
    socket.write(`${pid}\n`)
  })
  server.maxConnections = HOLDS_MAX
  const inherited = new Set(requests.ids())
  const reclaim = clock.setTimer(RECLAIM_MS, () => {
    void cancel((id) => inherited.has(id) && !holds.values().some((own) => own.has(id)))
  })
  await rm(path, { force: true })
  await once(server.listen(path), 'listening')
  void started.then(() => {
    isStarting = false
    stopIfUnused()
  })
}
