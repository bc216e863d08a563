/** Finds out who is at the other end of a TCP connection from this machine, and detects proxies. */
import { readdir, readFile, readlink } from 'node:fs/promises'
import type { IncomingHttpHeaders } from 'node:http'
import { SocketAddress } from 'node:net'
import { hasCode } from '../../base/errors.ts'
import { buildUserIds } from '../../worker/sandbox/sandbox-layout.ts'
import { isLoopback } from '../config/config-values.ts'
import type { SocketEnds } from '../links/handshake-encrypter.ts'

/** The kernel's TCP sockets. A client of IPv4 is in the second table if its socket is of IPv6, as Java's are. */
const TABLES = ['/proc/net/tcp', '/proc/net/tcp6']
/** The kernel returns a table in pieces, and skips a row if an earlier one goes between two of them. */
const READS_MAX = 3

export interface SocketRow {
  readonly uid: number
  /** The inode is 0 if the socket's process has closed it, and `uid` then means nothing. */
  readonly inode: number
}

const known = new WeakMap<SocketEnds, Promise<boolean>>()
/** The process that had the last socket. A build server such as Bazel's opens many. */
let lastHolder = process.pid

export function isLocalConnection({ remoteAddress, localAddress }: SocketEnds): boolean {
  if (remoteAddress === undefined) return false
  return remoteAddress === localAddress || isLoopback(remoteAddress)
}

/** Returns whether the peer is root, or this node's user outside a sandbox. Those can also open the node's private socket. */
export function isOwnUser(connection: SocketEnds): Promise<boolean> {
  const isOwn = known.getOrInsertComputed(connection, () => lookUp(connection))
  return isOwn
}

async function lookUp(connection: SocketEnds): Promise<boolean> {
  const row = isLocalConnection(connection) ? await readPeerSocket(connection) : undefined
  if (row === undefined || row.inode === 0) return false
  if (row.uid !== 0 && row.uid !== process.getuid?.()) return false
  // The builds of a node that is not root have its user, and so do those of this user's other nodes.
  return row.uid !== buildUserIds().uid || isHeldOutsideSandbox(row.inode)
}

async function readPeerSocket(connection: SocketEnds): Promise<SocketRow | undefined> {
  for (let count = 0; count < READS_MAX; count++)
    for (const path of TABLES) {
      const row = findPeerSocket((await ifVisible(readFile(path, 'latin1'))) ?? '', connection)
      if (row !== undefined) return row
    }
  return undefined
}

/** Returns the other end of the connection, from a table with the columns `sl local remote st … uid timeout inode`. */
export function findPeerSocket(table: string, ends: SocketEnds): SocketRow | undefined {
  const { remoteAddress = '', remotePort = 0, localAddress = '', localPort = 0 } = ends
  const pattern = `(\\w+):${hexOf(remotePort)} (\\w+):${hexOf(localPort)} (?:\\S+ ){4} *(\\d+) +\\d+ (\\d+)`
  for (const [, from = '', to = '', uid, inode] of table.matchAll(new RegExp(pattern, 'g')))
    if (addressOf(from) === unmapped(remoteAddress) && addressOf(to) === unmapped(localAddress))
      return { uid: Number(uid), inode: Number(inode) }
  return undefined
}

const hexOf = (port: number): string => port.toString(16).toUpperCase().padStart(4, '0')

const unmapped = (address: string): string => address.replace(/^::ffff:(?=\d+\.)|%.*/g, '')

/** The tables have addresses as little-endian words of 32 bits. */
function addressOf(hex: string): string {
  const bytes = Buffer.from(hex, 'hex').swap32()
  if (bytes.length === 4) return bytes.join('.')
  const address = bytes.toString('hex').replaceAll(/.{4}(?!$)/g, '$&:')
  return unmapped(new SocketAddress({ address, family: 'ipv6' }).address)
}

/**
 * Returns whether a process of this user namespace has the socket open; each sandbox has a namespace of its own. Looking
 * for the socket among the builds instead would fail, since a process can hide a descriptor in a message to itself.
 */
async function isHeldOutsideSandbox(inode: number): Promise<boolean> {
  const own = await ifVisible(readlink('/proc/self/ns/user'))
  const holds = async (pid: number): Promise<boolean> => {
    const descriptors = (await ifVisible(readdir(`/proc/${pid}/fd`))) ?? []
    const files = await Promise.all(
      descriptors.map((fd) => ifVisible(readlink(`/proc/${pid}/fd/${fd}`))),
    )
    if (!files.includes(`socket:[${inode}]`)) return false
    return (await ifVisible(readlink(`/proc/${pid}/ns/user`))) === own
  }
  if (await holds(lastHolder)) return true
  // A client such as ccache has only just started, so the search begins with the newest process.
  const pids = (await readdir('/proc')).map(Number).filter(Number.isInteger)
  for (const pid of pids.toSorted((a, b) => b - a))
    if (await holds(pid)) {
      lastHolder = pid
      return true
    }
  return false
}

/** Returns undefined if the file of /proc is gone, or belongs to another user. */
async function ifVisible<T>(reading: Promise<T>): Promise<T | undefined> {
  try {
    return await reading
  } catch (error) {
    if (hasCode(error, 'ENOENT', 'ESRCH', 'EACCES', 'EPERM')) return undefined
    throw error
  }
}

/** Headers that indicate a proxy, regardless of the requested host. */
const FORWARDED = ['forwarded', 'via', 'x-forwarded-for', 'x-forwarded-host', 'x-real-ip'] as const

export const isForwarded = ({ headers }: { readonly headers: IncomingHttpHeaders }): boolean =>
  FORWARDED.some((name) => headers[name] !== undefined)
