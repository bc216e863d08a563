/** Identifies the Unix user at the other end of a local TCP connection, and detects proxies. */
import { readFile } from 'node:fs/promises'
import type { IncomingHttpHeaders } from 'node:http'
import type { Socket } from 'node:net'
import { hasCode } from '../../base/errors.ts'
import { isLoopback } from '../config/config-values.ts'

/** The kernel's TCP socket tables, which include each socket's uid. */
const TABLES = ['/proc/net/tcp', '/proc/net/tcp6']

type Ends = Pick<Socket, 'remoteAddress' | 'remotePort' | 'localPort'>

const known = new WeakMap<Ends, Promise<boolean>>()

/** Returns whether the peer runs as this user or root, and so could also open the node's private socket. */
export function isPeerSameUserOrRoot(connection: Ends): Promise<boolean> {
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

/** Headers that indicate a proxy, regardless of the requested host. */
const FORWARDED = ['forwarded', 'via', 'x-forwarded-for', 'x-forwarded-host', 'x-real-ip'] as const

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

/** Returns the uids of the sockets connected from `fromPort` to `toPort`. */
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
