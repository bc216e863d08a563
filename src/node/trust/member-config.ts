/** Fills in the configuration of a node that has joined a mesh with values from its membership. */
import { MeshError } from '../../base/errors.ts'
import { verifyCertificateSignature } from '../../wire/trust/certificate.ts'
import type { Config } from '../config/config.ts'
import { isExplicitlySet, type ResolvedConfig } from '../config/resolve-config.ts'
import { isLoopback, parseListenAddress } from '../config/config-values.ts'
import { identityDirectory } from '../process/identity.ts'
import { readMembership } from './membership-file.ts'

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
  return {
    ...config,
    name,
    parents: config.parents.length > 0 ? config.parents : membership.parents,
    roles: areRolesSaid ? config.roles : roles,
  }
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
