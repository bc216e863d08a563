/** The sockets of a user's resident processes. Each terminal with a cgroup of its own has one. */
import { readdirSync, rmSync, statSync } from 'node:fs'
import { connect } from 'node:net'
import { dirname, join } from 'node:path'

/** Beside the socket of a process that has had no command for a while. cli/warm/client/find-server.c does not count those. */
export const PAUSED = '.paused'
const PAUSED_MAX = 3

const listens = (socket: string): Promise<boolean> =>
  new Promise((resolve) => {
    const trial = connect(socket)
    trial.once('connect', () => {
      trial.destroy()
      resolve(true)
    })
    trial.once('error', () => resolve(false))
  })

const socketsBeside = (path: string): string[] =>
  readdirSync(dirname(path))
    .filter((name) => /^[0-9a-f]{16}$/.test(name))
    .map((name) => join(dirname(path), name))

/** A process ends when its socket is gone, after its running commands. */
export function removeSocket(path: string): void {
  for (const ending of ['', '.used', PAUSED]) rmSync(`${path}${ending}`, { force: true })
}

/** Removes the sockets of killed servers. Returns whether another server already listens on `path`. */
export async function removeDeadSockets(path: string): Promise<boolean> {
  for (const socket of socketsBeside(path))
    if (!(await listens(socket))) removeSocket(socket)
    else if (socket === path) return true
  rmSync(`${path}.new`, { force: true })
  return false
}

/** Ends the processes that have paused longest, beyond `PAUSED_MAX`. */
export function endOldestPaused(path: string): void {
  const paused = socketsBeside(path).flatMap((socket) => {
    const sinceMs = statSync(socket + PAUSED, { throwIfNoEntry: false })?.mtimeMs
    return sinceMs === undefined ? [] : [{ socket, sinceMs }]
  })
  for (const { socket } of paused.toSorted((a, b) => b.sinceMs - a.sinceMs).slice(PAUSED_MAX))
    removeSocket(socket)
}
