/** The addresses at which members find this root once it leads. A standby does not listen yet, so they come from its settings. */
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { ROOT_ADDRESSES_MAX } from '../../wire/trust/roots.ts'
import type { RootAddress } from '../../wire/trust/join-token.ts'
import type { Config } from '../config/config.ts'
import { parseListenAddress } from '../config/config-values.ts'
import { cachedReachableHosts } from '../links/own-hosts.ts'

/** Returns the addresses that this root advertises. Throws MESH0104 for unusable settings. */
export function rootAddressesOf(clock: Clock, { listen, http, ha }: Config): RootAddress[] {
  const addresses = listen
    .flatMap((address) => parseListenAddress(address) ?? [])
    .filter(({ port }) => port !== 0)
  const places = new Map<string, RootAddress>()
  for (const { host, port } of addresses) {
    const isAny = host === '0.0.0.0' || host === '::'
    const own = (): string[] =>
      cachedReachableHosts({ clock })().filter((one) => one.includes(':') === (host === '::'))
    for (const one of ha.address === undefined
      ? isAny
        ? own().slice(0, 1)
        : [host]
      : [ha.address])
      places.set(one, [one, port, http?.port ?? 0])
  }
  if (places.size > 0) return [...places.values()].slice(0, ROOT_ADDRESSES_MAX)
  throw new MeshError(
    'MESH0104',
    'a root that uses etcd needs an address with a fixed port, at which members find it',
    {
      hints: [
        '--listen :7421, and --root-address HOST if members know this machine by another address',
      ],
    },
  )
}
