/**
 * A lock on a directory among the processes of this machine. It is a Linux abstract socket, so it leaves no file and is
 * released when its process ends, even by `kill -9`. On other systems there is no lock.
 */
import { once } from 'node:events'
import { statSync } from 'node:fs'
import { connect, createServer, type Socket } from 'node:net'
import type { Clock } from '../../base/clock.ts'
import { hasCode } from '../../base/errors.ts'

/** Acquires the lock. Returns undefined if one holder keeps it for `patienceMs`. */
export async function lockDirectory(
  clock: Clock,
  directory: string,
  patienceMs: number,
): Promise<Disposable | undefined> {
  const { dev, ino } = statSync(directory, { bigint: true })
  const name = `\0mesh-directory-${dev}-${ino}`
  for (;;) {
    try {
      return await hold(name)
    } catch (error) {
      if (!hasCode(error, 'EADDRINUSE')) return { [Symbol.dispose]: () => undefined }
    }
    if (!(await isReleased(clock, name, patienceMs))) return undefined
  }
}

async function hold(name: string): Promise<Disposable> {
  const waiting: Socket[] = []
  const server = createServer((socket) => waiting.push(socket.on('error', () => undefined)))
  await once(server.listen(name), 'listening')
  // Ignore accept errors: the process that waits for the lock reconnects.
  server.on('error', () => undefined)
  return {
    [Symbol.dispose]() {
      server.close()
      for (const socket of waiting) socket.destroy()
    },
  }
}

/** Waits for the holder to close our connection. A refused connection means that the lock was just released. */
function isReleased(clock: Clock, name: string, patienceMs: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(name).resume()
    const limit = clock.setTimer(patienceMs, () => {
      resolve(false)
      socket.destroy()
    })
    socket.on('error', () => undefined)
    socket.on('close', () => {
      limit.cancel()
      resolve(true)
    })
  })
}
