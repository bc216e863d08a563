/** Authorization for the routes that a node serves itself. The node's own Unix user may use all of them. */
import type { FastifyRequest } from 'fastify'
import { MeshError } from '../../base/errors.ts'
import { hasPermission } from '../../wire/trust/roles.ts'
import { ROUTES } from '../../wire/routes/route-table.ts'
import type { Permission } from '../../wire/routes/route.ts'
import { permissionDeniedError } from '../trust/denied.ts'
import type { Principal } from '../trust/caller-authenticator.ts'

/** The pattern of the routes that a node forwards to the coordinator, which checks their permissions. */
export const FORWARDED_ROUTE_PATTERN = '/api/*'

/** Returns the permission of a request's route. Throws MESH0001 for a route that the table lacks. */
export function permissionOf({ is404, routeOptions }: FastifyRequest): Permission {
  // Unknown paths need authentication, but no permission.
  if (is404 || routeOptions.url === FORWARDED_ROUTE_PATTERN) return 'nothing'
  const route = ROUTES.get(routeOptions.config.route ?? '')
  if (route === undefined)
    throw new MeshError('MESH0001', `the route table has no ${routeOptions.url}`)
  return route.needs
}

/** Throws MESH0603 unless the principal may call the route on this listener. */
export function checkAccess(
  { route, needs: rule }: { readonly route: string; readonly needs: Permission },
  principal: Principal,
  node: {
    readonly name: string
    readonly door: 'shared' | 'tcp'
    /** Whether this listener accepts blob uploads. */
    readonly isStore: boolean
  },
): void {
  if (rule === 'machine' && node.door === 'tcp')
    throw new MeshError('MESH0603', `${route} is not served over TCP`, {
      hints: [`use the socket of the daemon on ${node.name} itself`],
    })
  if (rule === 'nothing' || rule === 'public' || rule === 'machine') return
  // Only the coordinator knows who submitted a request, so it checks these permissions.
  if (rule === 'read' || rule === 'steer') return
  if (!hasPermission(principal.roles, rule)) throw permissionDeniedError(principal, rule)
  if (rule === 'writeBlobs' && !node.isStore)
    throw new MeshError('MESH0603', `${node.name} keeps no blobs for others`, {
      hints: ['name a node with the role store: mesh --node https://HOST:PORT', 'see: mesh nodes'],
    })
}
