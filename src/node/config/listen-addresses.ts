/** Turns multiaddrs with host names into multiaddrs with IP addresses, at which the node can listen. */
import { lookup } from 'node:dns/promises'
import { MeshError, messageOf } from '../../base/errors.ts'

/** Resolves the host names in multiaddrs. Throws MESH0104 if a name does not resolve. */
export async function resolveListenAddresses(multiaddrs: readonly string[]): Promise<string[]> {
  return Promise.all(multiaddrs.map(withAddress))
}

async function withAddress(multiaddr: string): Promise<string> {
  const [, kind, name = '', port] = /^\/(dns|dns4|dns6)\/([^/]+)\/tcp\/(\d+)$/.exec(multiaddr) ?? []
  if (kind === undefined) return multiaddr
  const wanted = { dns: 0, dns4: 4, dns6: 6 }[kind] ?? 0
  try {
    const { address, family } = await lookup(name, { family: wanted })
    return `/ip${family}/${address}/tcp/${port}`
  } catch (error) {
    throw new MeshError(
      'MESH0104',
      `node.listen: no address is known for ${name}: ${messageOf(error)}`,
      {
        cause: error,
        hints: ['name an address of this machine, or listen on all: --listen :7421'],
      },
    )
  }
}
