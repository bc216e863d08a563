/** Fills in the configuration of a node that has joined a mesh with values from its membership. */
import { MeshError } from '../../base/errors.ts'
import { verifyCertificateSignature } from '../../wire/trust/certificate.ts'
import type { Config } from '../config/config.ts'
import { isExplicitlySet, type ResolvedConfig } from '../config/resolve-config.ts'
import {
  HTTP_PORT,
  isLoopback,
  listenMultiaddrs,
  NODE_PORT,
  parseListenAddress,
  type HostPort,
} from '../config/config-values.ts'
import { identityDirectory } from '../process/identity.ts'
import { readJoinFlags } from './join-flags.ts'
import { readMembership } from './membership-file.ts'
import { servesOthers } from '../../wire/trust/roles.ts'

/** Applies the membership, if any. Throws MESH0107 if the node would listen externally but could admit no peers. */
export async function memberConfig(
  resolution: Pick<ResolvedConfig, 'settings'>,
  config: Config,
): Promise<Config> {
  const joined = await configFromMembership(resolution, config)
  if (joined === undefined) checkExposure(config)
  return joined ?? config
}

/** Applies the membership, or returns undefined if there is none. Throws MESH0104 for roles beyond the certificate. */
export async function configFromMembership(
  resolution: Pick<ResolvedConfig, 'settings'>,
  config: Config,
): Promise<Config | undefined> {
  const membership = await readMembership(identityDirectory(config.data))
  if (membership === undefined) return undefined
  const { name, roles } = verifyCertificateSignature(membership.certificate)
  const areRolesSaid = isExplicitlySet(resolution, 'node.roles')
  const stray = areRolesSaid ? config.roles.filter((role) => !roles.includes(role)) : []
  if (stray.length > 0)
    throw new MeshError(
      'MESH0104',
      `node.roles: ${stray.join(', ')} is not in the certificate of this node, which allows ${roles.join(', ')}`,
      {
        hints: [
          `ask for another token, and join again: mesh token create --role ${config.roles.join(',')}`,
        ],
      },
    )
  const { parent, mirror } = readJoinFlags(config.data)
  const joined: Config = {
    ...config,
    name,
    parents: config.parents.length > 0 ? config.parents : (parent ?? membership.parents),
    mirrors: isExplicitlySet(resolution, 'store.mirrors') ? config.mirrors : (mirror ?? []),
    roles: areRolesSaid ? config.roles : roles,
  }
  return membership.isOnNetwork === true ? withPeerPorts(resolution, joined) : joined
}

/**
 * Moves the default listeners of a node that works for others from loopback to all addresses, so that blobs and jobs go
 * straight from node to node. A setting that narrows one port, or that admits strangers, leaves the defaults as they are.
 */
function withPeerPorts(resolution: Pick<ResolvedConfig, 'settings'>, config: Config): Config {
  const { roles, listen, http, allow, httpOpen, endpoint } = config
  const hasListen = isExplicitlySet(resolution, 'node.listen')
  const hasHttp = isExplicitlySet(resolution, 'http.listen')
  const isNarrowed =
    (hasListen && !listen.some((address) => isAnyAddress(parseListenAddress(address)))) ||
    (hasHttp && !isAnyAddress(http))
  const admitsStrangers = allow === 'any' || httpOpen || endpoint?.allowsPlain === true
  if (!servesOthers(roles) || isNarrowed || admitsStrangers) return config
  return {
    ...config,
    ...(!hasListen && { listen: listenMultiaddrs(`:${NODE_PORT}`) }),
    ...(!hasHttp && { http: { host: '::', port: HTTP_PORT }, isHttpForMembers: true }),
  }
}

const isAnyAddress = (address: HostPort | undefined): boolean =>
  address?.host === '::' || address?.host === '0.0.0.0'

/** Returns the TCP ports at which other machines can reach the node. */
export function externalPortsOf({ listen, http }: Config): number[] {
  const ports = [...listen.map(parseListenAddress), http].flatMap((address) =>
    address === undefined || isLoopback(address.host) ? [] : [address.port],
  )
  return [...new Set(ports)]
}

function checkExposure({ listen, http, parents, allow }: Config): void {
  if (parents.length === 0 || allow !== 'loopback') return
  const hosts = listen.map((address) => parseListenAddress(address)?.host ?? '')
  if (http !== undefined) hosts.push(http.host)
  const exposed = hosts.find((host) => !isLoopback(host))
  if (exposed === undefined) return
  throw new MeshError(
    'MESH0107',
    `other machines reach this node at ${exposed}, and it could admit none of them: it has not joined the mesh of its parent`,
    {
      hints: [
        'join: mesh token create at the root, mesh-node join TOKEN here',
        'or name peers that need no certificate: --allow PEERID',
      ],
    },
  )
}
