/** Identifies the Unix user at the other end of a local TCP connection, and detects proxies. */
import { readFile } from 'node:fs/promises'
import type { IncomingHttpHeaders } from 'node:http'
import type { Socket } from 'node:net'
import { hasCode } from '../../base/errors.ts'
import { isLoopback } from '../config/config-values.ts'

/** Connections of this machine, each with the user of its own end. */
const TABLES = ['/proc/net/tcp', '/proc/net/tcp6']

type Ends = Pick<Socket, 'remoteAddress' | 'remotePort' | 'localPort'>

const known = new WeakMap<Ends, Promise<boolean>>()

/** Whether the program is this user's or root's: it could open the socket that is this user's alone as well. */
export function isOwnPeer(connection: Ends): Promise<boolean> {
  const isOwn = known.get(connection) ?? lookUp(connection)
  known.set(connection, isOwn)
  return isOwn
}

async function lookUp({ remoteAddress, remotePort, localPort }: Ends): Promise<boolean> {
  const address = (remoteAddress ?? '').replace(/^::ffff:/, '')
  if (!isLoopback(address) || remotePort === undefined || localPort === undefined) return false
  const texts = await Promise.all(TABLES.map(readTable))
  const users = texts.flatMap((text) => usersOf(text, remotePort, localPort))
  return users.length > 0 && users.every((uid) => uid === 0 || uid === process.getuid?.())
}

/** Headers that proxies add, whatever host the client asked for. */
const FORWARDED = ['forwarded', 'via', 'x-forwarded-for', 'x-forwarded-host', 'x-real-ip'] as const

/** Whether the program is a proxy, which asks for somebody else. */
export const isForwarded = ({ headers }: { readonly headers: IncomingHttpHeaders }): boolean =>
  FORWARDED.some((name) => headers[name] !== undefined)

async function readTable(path: string): Promise<string> {
  try {
    return await readFile(path, 'latin1')
  } catch (error) {
    // A machine without IPv6 has no second table.
    if (hasCode(error, 'ENOENT')) return ''
    throw error
  }
}

/** Users of the connections from one port to another. */
function usersOf(table: string, fromPort: number, toPort: number): number[] {
  return table
    .split('\n')
    .slice(1)
    .flatMap((line) => {
      const [, local = '', remote = '', , , , , uid] = line.trim().split(/\s+/)
      const isIt = portOf(local) === fromPort && portOf(remote) === toPort
      return isIt && uid !== undefined ? [Number(uid)] : []
    })
}

const portOf = (end: string): number => Number.parseInt(end.split(':')[1] ?? '', 16)
