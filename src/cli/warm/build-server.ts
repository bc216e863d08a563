/**
 * Lets a `mesh with` that has no resident process serve its own compiles, so that they share one scheduler. mesh-client.c
 * chooses the socket, and the compiles find it in this process's environment.
 */
import { once } from 'node:events'
import { mkdirSync, rmSync } from 'node:fs'
import { createServer, type Socket } from 'node:net'
import { dirname } from 'node:path'
import type { Context } from '../../client/invocation/context.ts'
import {
  CommandExitedError,
  currentCommand,
  ResidentCommandRunner,
} from './resident-command-runner.ts'

/** Serves until disposal. Without the socket, each compile runs in a process of its own. */
export async function serveBuild(path: string, { noResident }: Context): Promise<AsyncDisposable> {
  const stack = new AsyncDisposableStack()
  const sockets = new Set<Socket>()
  let isUsed = false
  const server = createServer((socket) => {
    isUsed = true
    const command = new ResidentCommandRunner(socket, { isFull: false, noResident })
    sockets.add(socket)
    socket.once('close', () => {
      command.abandon()
      sockets.delete(socket)
    })
  })
  try {
    mkdirSync(dirname(path), { mode: 0o700 })
    process.once('exit', () => rmSync(dirname(path), { recursive: true, force: true }))
    await once(server.listen(path), 'listening')
  } catch {
    return stack
  }
  // A client whose connection was not accepted runs its compile elsewhere.
  server.on('error', () => undefined)
  const onUncaught = (error: unknown): void => {
    if (error instanceof CommandExitedError) return
    const command = currentCommand.getStore()
    if (command === undefined)
      process.emit('uncaughtException', error instanceof Error ? error : new Error(String(error)))
    else {
      // The state of the compiles may be corrupt, but the build must go on.
      server.close()
      void command.fail(error)
    }
  }
  process.setUncaughtExceptionCaptureCallback(onUncaught)
  process.on('unhandledRejection', onUncaught)
  stack.defer(async () => {
    server.close()
    // The build's background processes continue without this process.
    for (const socket of sockets) socket.destroy()
    if (isUsed) (await import('../../compile/driver/compile.ts')).endBuilds()
  })
  return stack
}
