/** Handles CIDR entries in `no_proxy`, which undici ignores. As in Go, they match IP addresses, not host names. */
import { BlockList, isIP } from 'node:net'

const familyOf = (address: string): 'ipv4' | 'ipv6' => (isIP(address) === 6 ? 'ipv6' : 'ipv4')

/** Returns a test of whether a host is in one of the listed CIDR ranges. Other entries are ignored. */
export function noProxyNetworks(noProxy: string): (hostname: string) => boolean {
  const networks = new BlockList()
  for (const entry of noProxy.split(/[,\s]/)) {
    const [, address = '', bits] = /^([\da-f:.]+)\/(\d{1,3})$/i.exec(entry) ?? []
    if (isIP(address) !== 0 && Number(bits) <= (isIP(address) === 4 ? 32 : 128))
      networks.addSubnet(address, Number(bits), familyOf(address))
  }
  return (hostname) => {
    const address = hostname.replaceAll(/^\[|\]$/g, '')
    return isIP(address) !== 0 && networks.check(address, familyOf(address))
  }
}
