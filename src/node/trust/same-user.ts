/** Finds the user at the other end of a loopback connection in /proc/net/tcp. Without that file, no peer matches. */
import { readFile } from 'node:fs/promises'
import { isLoopback, parseDialAddress } from '../config/config-values.ts'

/** Field indexes in a line of `sl local_address rem_address st tx:rx tr:tm retrnsmt uid …`. Addresses are in hex. */
const LOCAL_FIELD = 1
const UID_FIELD = 7
const TABLES = ['/proc/net/tcp', '/proc/net/tcp6']

/** Returns whether the peer's socket belongs to this process's user or to root. */
export async function isSameUser(
  multiaddr: string,
  options: { readonly uid: number; readonly tables?: readonly string[] },
): Promise<boolean> {
  const address = parseDialAddress(multiaddr.replace(/\/p2p\/.*$/, ''))
  if (address === undefined || !isLoopback(address.host)) return false
  const port = address.port.toString(16).toUpperCase().padStart(4, '0')
  const owners = new Set<number>()
  for (const table of options.tables ?? TABLES) {
    const text = await readFile(table, 'utf8').catch(() => '')
    for (const line of text.split('\n').slice(1)) {
      const fields = line.trim().split(/\s+/)
      if (fields[LOCAL_FIELD]?.endsWith(`:${port}`) === true) owners.add(Number(fields[UID_FIELD]))
    }
  }
  return owners.size > 0 && [...owners].every((uid) => uid === options.uid || uid === 0)
}
