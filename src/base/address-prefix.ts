/** Identifies anonymous clients by network address, for per-client limits. */

/** Returns the part of an address that its user cannot vary: a whole IPv4 address, or an IPv6 /64 prefix. */
export function addressPrefixOf(address: string): string {
  const v4 = /(?:\d+\.){3}\d+$/.exec(address)
  if (v4 !== null) return v4[0]
  const [head = [], tail = []] = address
    .split('::')
    .map((half) => half.split(':').filter((group) => group !== ''))
  const zeros = Array.from({ length: 8 - head.length - tail.length }, () => '0')
  return [...head, ...zeros, ...tail].slice(0, 4).join(':')
}
