/**
 * The addresses by which other machines reach this one, for servers that listen on all addresses. Loopback and
 * link-local addresses are left out: on another machine they mean something else, or nothing. The addresses are looked
 * up again from time to time, since machines move between networks.
 */
import { readFileSync } from 'node:fs'
import { BlockList, isIP } from 'node:net'
import { networkInterfaces, type NetworkInterfaceInfo } from 'node:os'
import type { Clock } from '../../base/clock.ts'
import { hasCode } from '../../base/errors.ts'

const FRESH_MS = 5_000

const LINK_LOCAL = new BlockList()
LINK_LOCAL.addSubnet('169.254.0.0', 16, 'ipv4')
LINK_LOCAL.addSubnet('fe80::', 10, 'ipv6')
LINK_LOCAL.addSubnet('127.0.0.0', 8, 'ipv4')
LINK_LOCAL.addAddress('::1', 'ipv6')

/** Whether other machines can use an IP address; host names count as usable. */
export function isExternalHost(host: string): boolean {
  const family = isIP(host)
  return family === 0
    ? host !== 'localhost'
    : !LINK_LOCAL.check(host, family === 4 ? 'ipv4' : 'ipv6')
}

export interface LocalNetworkInfo {
  readonly interfaces: Readonly<Partial<Record<string, readonly NetworkInterfaceInfo[]>>>
  /** Names of the interfaces of the default routes, the preferred one first. */
  readonly defaults: readonly string[]
}

/** Returns the externally usable addresses: IPv4 before IPv6, and the default route's first within each family. */
export function reachableHostsOf({ interfaces, defaults }: LocalNetworkInfo): string[] {
  const rankOf = (name: string): number => defaults.indexOf(name) + 1 || defaults.length + 1
  const found = Object.entries(interfaces).flatMap(([name, addresses = []]) =>
    addresses
      .filter(({ internal, address }) => !internal && isExternalHost(address))
      .map(({ address, family }) => ({ address, family, rank: rankOf(name) })),
  )
  return ['IPv4', 'IPv6']
    .flatMap((one) =>
      found.filter(({ family }) => family === one).toSorted((a, b) => a.rank - b.rank),
    )
    .map(({ address }) => address)
}

/** Returns a function that evaluates `reachableHostsOf` for the current network, cached for a few seconds. */
export function cachedReachableHosts({
  clock,
}: {
  readonly clock: Clock
}): () => readonly string[] {
  let hosts: readonly string[] = []
  let lookedAtMs = Number.NEGATIVE_INFINITY
  return () => {
    if (clock.nowMs() - lookedAtMs >= FRESH_MS) {
      lookedAtMs = clock.nowMs()
      hosts = reachableHostsOf({ interfaces: networkInterfaces(), defaults: defaultInterfaces() })
    }
    return hosts
  }
}

/** Returns the listen addresses that other machines can use, ordered as in `own`, or all if none qualifies. */
export function externalAddressesOf<T>(
  addresses: readonly T[],
  hostOf: (address: T) => string,
  own: readonly string[],
): T[] {
  const usable = addresses.filter((address) => isExternalHost(hostOf(address)))
  const rankOf = (address: T): number => own.indexOf(hostOf(address)) + 1 || own.length + 1
  return usable.length === 0 ? [...addresses] : usable.toSorted((a, b) => rankOf(a) - rankOf(b))
}

function defaultInterfaces(): string[] {
  return parseDefaultRoutes(readRoutes('/proc/net/route'), readRoutes('/proc/net/ipv6_route'))
}

/** Names of the interfaces of default routes, from the routing tables in proc(5), the lowest metric first. */
export function parseDefaultRoutes(ipv4: string, ipv6: string): string[] {
  const rows = (text: string): string[][] =>
    text.split('\n').map((line) => line.trim().split(/\s+/))
  const routes = [
    ...rows(ipv4)
      .filter(
        ([, destination, , , , , , mask]) => destination === '00000000' && mask === '00000000',
      )
      .map(([name = '', , , , , , metric]) => ({ name, metric: Number(metric) })),
    ...rows(ipv6)
      .filter(([destination, length]) => length === '00' && /^0{32}$/.test(destination ?? ''))
      .map((row) => ({ name: row[9] ?? '', metric: Number.parseInt(row[5] ?? '', 16) })),
  ]
  return [
    ...new Set(
      routes
        .filter(({ name }) => name !== '' && name !== 'lo')
        .toSorted((a, b) => a.metric - b.metric)
        .map(({ name }) => name),
    ),
  ]
}

function readRoutes(path: string): string {
  try {
    return readFileSync(path, 'utf8')
  } catch (error) {
    // The machine has no IPv6 or is not Linux: then no address is preferred.
    if (hasCode(error, 'ENOENT', 'EACCES')) return ''
    throw error
  }
}
