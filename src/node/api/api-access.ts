/** Authorization for the routes that a node serves itself. The node's own Unix user may use all of them. */
import { MeshError } from '../../base/errors.ts'
import { may, type OperationName } from '../../wire/trust/roles.ts'
import { denied } from '../trust/denied.ts'
import type { Principal } from '../trust/principals.ts'

/** `owner`: the owner of requests decides. `machine`: for processes of this machine, and not over TCP. */
export type RouteRule = OperationName | 'owner' | 'machine'

declare module 'fastify' {
  interface FastifyContextConfig {
    /** A route without one is not answered to anybody but the node's own user. */
    needs?: RouteRule
  }
}

/** Options of a route: who may use it. */
export const needs = (rule: RouteRule): { readonly config: { readonly needs: RouteRule } } => ({
  config: { needs: rule },
})

/** Throws MESH0603. */
export function checkAccess(
  { route, needs: rule }: { readonly route: string; readonly needs: RouteRule | undefined },
  principal: Principal,
  node: {
    readonly name: string
    readonly door: 'shared' | 'tcp'
    /** Takes blobs by this door. */
    readonly isStore: boolean
  },
): void {
  if (rule === undefined || (rule === 'machine' && node.door === 'tcp'))
    throw new MeshError('MESH0603', `${route} is not served over TCP`, {
      hints: [`use the socket of the daemon on ${node.name} itself`],
    })
  if (rule === 'owner' || rule === 'machine') return
  if (!may(principal.roles, rule)) throw denied(principal, rule)
  if (rule === 'writeBlobs' && !node.isStore)
    throw new MeshError('MESH0603', `${node.name} keeps no blobs for others`, {
      hints: ['name a node with the role store: mesh --node https://HOST:PORT', 'see: mesh nodes'],
    })
}
