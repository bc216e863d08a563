/** The texts that settings are written in: addresses, sizes, durations. Each parser gives undefined for any other text. */
import { BlockList, isIP } from 'node:net'
import { isAbsolute } from 'node:path'
import { PeerId } from '../../wire/core/names.ts'

export interface HostPort {
  /** A name or an address, IPv6 without brackets. */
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

/**
 * Completes a port without a host, such as `7420`: this machine alone is meant, as most programs read it. Any other
 * text stays as it is.
 */
export const withLoopback = (text: string): string =>
  /^\d{1,5}$/.test(text) ? `127.0.0.1:${text}` : text

function parsePlace(text: string): TcpAddress | undefined {
  if (/^:\d{1,5}$/.test(text)) return parsePlace(`[::]${text}`)
  const [, address, name, digits = ''] = /^(?:\[([^\]]*)\]|([^:]*)):(\d{1,5})$/.exec(text) ?? []
  const host = address ?? name ?? ''
  const isHost = address === undefined ? isIP(host) === 4 || isHostName(host) : isIP(host) === 6
  const port = Number(digits)
  return isHost && port <= 65_535 ? { host, port, peerId: undefined } : undefined
}

/** What looks like an IPv4 address and is none, such as 127.0.0.256, is no name either. */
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

/**
 * Parses an address to listen at; port 0 means any free port. libp2p cannot listen at a multiaddr that contains a host
 * name.
 */
export function parseListenAddress(text: string): HostPort | undefined {
  const address = parseHostPort(text)
  return text.startsWith('/') && isIP(address?.host ?? '') === 0 ? undefined : address
}

/** An address of another node. */
export function parseDialAddress(text: string): TcpAddress | undefined {
  const address = text.startsWith('/') ? parseMultiaddr(text) : parsePlace(text)
  return address !== undefined && address.port !== 0 ? address : undefined
}

/** The multiaddr of an address; a text that is a multiaddr already stays as it is. */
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

/** Whether only this machine reaches what listens at `host`. */
export function isLoopback(host: string): boolean {
  if (host === 'localhost') return true
  const family = isIP(host)
  // Each message asks this, and the list is slow. It is needed for the spellings of IPv6, such as ::ffff:127.0.0.1.
  return family === 4 ? host.startsWith('127.') : family === 6 && LOOPBACK.check(host, 'ipv6')
}

/**
 * Whether an address leads nowhere without the name of an interface, which neither libp2p nor a URL can have: those of
 * IPv6 that are for one link.
 */
export const needsInterface = (host: string): boolean => /^fe[89ab][\da-f]:/i.test(host)

export function isHttpUrl(text: string): boolean {
  return URL.canParse(text) && /^https?:$/.test(new URL(text).protocol)
}

/** Whether it is a scheme, a host and perhaps a port, and nothing else but a slash at its end. */
export function isOrigin(text: string): boolean {
  return isHttpUrl(text) && new URL(text).href === `${new URL(text).origin}/`
}

/** `true` and `false`, also as services and people write them. */
export function parseTruth(text: string): boolean | undefined {
  if (/^(?:true|yes|on|1)$/i.test(text)) return true
  return /^(?:false|no|off|0)$/i.test(text) ? false : undefined
}

/** `5%`, `0.5%`: as a part of one. */
export function parsePercent(text: string): number | undefined {
  const digits = /^(\d{1,3}(?:\.\d{1,4})?)\s?%$/.exec(text)?.[1]
  const percent = Number(digits ?? Number.NaN)
  return percent >= 0 && percent <= 100 ? percent / 100 : undefined
}

/** Of a variable of the XDG specification, which says that a relative path is to be ignored. */
export const parseAbsolutePath = (path: string | undefined): string | undefined =>
  path !== undefined && isAbsolute(path) ? path : undefined

/** Only shells replace `~USER` and `$VARIABLE`; here they would become file names. */
export const isPath = (path: string): boolean => /^[^~$\0][^\0]*$/.test(path)
export const PATH_FORM = 'a path, with neither ~USER nor $VARIABLE at its start'
