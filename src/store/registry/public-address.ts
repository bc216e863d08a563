/** Distinguishes public IP addresses from local and private ones. Source: the IANA registries of special-purpose addresses (RFC 6890). */
import { BlockList, isIP } from 'node:net'

const SPECIAL = [
  '0.0.0.0/8',
  '10.0.0.0/8',
  '100.64.0.0/10',
  '127.0.0.0/8',
  '169.254.0.0/16',
  '172.16.0.0/12',
  '192.0.0.0/24',
  '192.0.2.0/24',
  '192.88.99.0/24',
  '192.168.0.0/16',
  '198.18.0.0/15',
  '198.51.100.0/24',
  '203.0.113.0/24',
  '224.0.0.0/3',
  '2001::/23',
  '2001:db8::/32',
  '2002::/16',
  '3fff::/20',
]
/** An address of this prefix stands for the IPv4 address in its last 32 bits (RFC 6052). */
const NAT64 = '64:ff9b::'
const GLOBAL_IPV6 = ['2000::/3', `${NAT64}/96`]

/** `ownNetworks` are the subnets of this machine's interfaces, such as `10.0.0.7/24`: they may have global addresses. */
export function isPublicAddress(address: string, ownNetworks: readonly string[]): boolean {
  const family = isIP(address)
  if (family === 0) return false
  if (family === 6 && !listOf(GLOBAL_IPV6).check(address, 'ipv6')) return false
  return !listOf([...SPECIAL, ...ownNetworks]).check(address, family === 4 ? 'ipv4' : 'ipv6')
}

function listOf(subnets: readonly string[]): BlockList {
  const list = new BlockList()
  for (const subnet of subnets) {
    const [address = '', bits] = subnet.split('/')
    if (isIP(address) === 6) list.addSubnet(address, Number(bits), 'ipv6')
    else {
      list.addSubnet(address, Number(bits), 'ipv4')
      list.addSubnet(`${NAT64}${address}`, 96 + Number(bits), 'ipv6')
    }
  }
  return list
}
