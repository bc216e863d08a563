/** Parsers for setting values such as addresses and percentages. Each returns undefined for invalid input. */
import { BlockList, isIP } from 'node:net'
import { isAbsolute } from 'node:path'
import { PeerId } from '../../wire/core/names.ts'

/** The default TCP ports: libp2p, and HTTP with HTTPS. */
export const NODE_PORT = 7421
export const HTTP_PORT = 7420

export interface HostPort {
  /** Host name or IP address; IPv6 without brackets. */
  readonly host: string
  readonly port: number
}

const HOST_NAME = /^(?=.{1,253}$)[A-Za-z0-9_](?:[A-Za-z0-9_.-]*[A-Za-z0-9_])?$/

/**
 * Parses a network address as people write it: `127.0.0.1:7420`, `root.lan:7421`, `[::1]:0`, `:7421`, or a TCP
 * multiaddr, or the URL `http://127.0.0.1:7420/`. An address without a host, or with `*`, gets the host `::`: all
 * addresses of this machine.
 */
export function parseHostPort(written: string): HostPort | undefined {
  const text = written.replace(/^https?:\/\/(?=[^/])|(?<=\d)\/$/g, '').replace(/^\*:/, ':')
  const address = text.startsWith('/') ? parseMultiaddr(text) : parsePlace(text)
  return address?.peerId === undefined
    ? address && { host: address.host, port: address.port }
    : undefined
}

/** Expands a bare port such as `7420` to a loopback address. Returns other input unchanged. */
export const expandBarePort = (text: string): string =>
  /^\d{1,5}$/.test(text) ? `127.0.0.1:${text}` : text

function parsePlace(text: string): TcpAddress | undefined {
  if (/^:\d{1,5}$/.test(text)) return parsePlace(`[::]${text}`)
  const [, address, name, digits = ''] = /^(?:\[([^\]]*)\]|([^:]*)):(\d{1,5})$/.exec(text) ?? []
  const host = address ?? name ?? ''
  const isHost = address === undefined ? isIP(host) === 4 || isHostName(host) : isIP(host) === 6
  const port = Number(digits)
  return isHost && port <= 65_535 ? { host, port, peerId: undefined } : undefined
}

/** Validates a host name. Malformed IPv4 addresses such as 127.0.0.256 are rejected. */
const isHostName = (host: string): boolean => HOST_NAME.test(host) && !/^[\d.]+$/.test(host)

interface TcpAddress extends HostPort {
  readonly peerId: string | undefined
}

/** A TCP multiaddr: `/ip4/127.0.0.1/tcp/7421`, `/dns4/ci-a.example/tcp/7421/p2p/12D3KooW…`. */
function parseMultiaddr(text: string): TcpAddress | undefined {
  const [, kind, host = '', digits = '', peerId] =
    /^\/(ip4|ip6|dns|dns4|dns6)\/([^/]+)\/tcp\/(\d{1,5})(?:\/p2p\/([^/]+))?\/?$/.exec(text) ?? []
  const isHost =
    kind === 'ip4' ? isIP(host) === 4 : kind === 'ip6' ? isIP(host) === 6 : isHostName(host)
  if (kind === undefined || !isHost || Number(digits) > 65_535) return undefined
  if (peerId !== undefined && !PeerId.safeParse(peerId).success) return undefined
  return { host, port: Number(digits), peerId }
}

/** Parses an address to listen at; port 0 means any free port. libp2p cannot listen at a multiaddr that contains a host name. */
export function parseListenAddress(text: string): HostPort | undefined {
  const address = parseHostPort(text)
  return text.startsWith('/') && isIP(address?.host ?? '') === 0 ? undefined : address
}

/** Parses the address of another node. Port 0 is rejected. */
export function parseDialAddress(text: string): TcpAddress | undefined {
  const address = text.startsWith('/') ? parseMultiaddr(text) : parsePlace(text)
  return address !== undefined && address.port !== 0 ? address : undefined
}

function multiaddrOf(text: string, { host, port }: HostPort): string {
  if (text.startsWith('/')) return text.replace(/\/$/, '')
  const kind = { 0: 'dns', 4: 'ip4', 6: 'ip6' }[isIP(host)] ?? 'dns'
  return `/${kind}/${host}/tcp/${port}`
}

/**
 * The multiaddrs at which libp2p listens. For libp2p `::` means IPv6 only, while everywhere else in the configuration
 * it means both families.
 */
export function listenMultiaddrs(text: string): string[] {
  const address = parseListenAddress(text)
  if (address === undefined) return []
  const own = multiaddrOf(text, address)
  return address.host === '::' && !text.startsWith('/')
    ? [`/ip4/0.0.0.0/tcp/${address.port}`, own]
    : [own]
}

/** The multiaddr that libp2p dials. An address without a host means this machine. */
export function dialMultiaddr(text: string): string {
  const address = parseDialAddress(text.replace(/^:/, 'localhost:'))
  return address === undefined ? text : multiaddrOf(text, address)
}

const LOOPBACK = new BlockList()
LOOPBACK.addSubnet('127.0.0.0', 8, 'ipv4')
LOOPBACK.addAddress('::1', 'ipv6')

export function isLoopback(host: string): boolean {
  if (host === 'localhost') return true
  const family = isIP(host)
  // Fast path for IPv4, since this runs for every message. The slow list handles IPv6 forms like ::ffff:127.0.0.1.
  return family === 4 ? host.startsWith('127.') : family === 6 && LOOPBACK.check(host, 'ipv6')
}

/** Returns whether `host` is IPv6 link-local and so needs an interface name, which libp2p and URLs cannot carry. */
export const isIpv6LinkLocal = (host: string): boolean => /^fe[89ab][\da-f]:/i.test(host)

export function isHttpUrl(text: string): boolean {
  return URL.canParse(text) && /^https?:$/.test(new URL(text).protocol)
}

/** Returns whether `text` is an HTTP origin: scheme, host, optional port and optional trailing slash. */
export function isOrigin(text: string): boolean {
  return isHttpUrl(text) && new URL(text).href === `${new URL(text).origin}/`
}

export const withSlash = (url: string): string => (url.endsWith('/') ? url : `${url}/`)

/** Parses a boolean: true/false, yes/no, on/off or 1/0. */
export function parseBoolean(text: string): boolean | undefined {
  if (/^(?:true|yes|on|1)$/i.test(text)) return true
  return /^(?:false|no|off|0)$/i.test(text) ? false : undefined
}

/** Parses a percentage such as `0.5%` into a fraction from 0 to 1. */
export function parsePercent(text: string): number | undefined {
  const digits = /^(\d{1,3}(?:\.\d{1,4})?)\s?%$/.exec(text)?.[1]
  const percent = Number(digits ?? Number.NaN)
  return percent >= 0 && percent <= 100 ? percent / 100 : undefined
}

/** Returns the path only if it is absolute, since the XDG specification says to ignore relative paths. */
export const parseAbsolutePath = (path: string | undefined): string | undefined =>
  path !== undefined && isAbsolute(path) ? path : undefined

/** Rejects paths that start with `~USER` or `$VARIABLE`, which only a shell would expand. */
export const isPath = (path: string): boolean => /^[^~$\0][^\0]*$/.test(path)
export const PATH_FORMAT_HINT = 'a path, with neither ~USER nor $VARIABLE at its start'
