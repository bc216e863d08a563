/** An authenticated API call (query or command), as seen by the node that handles it. */
import { MeshError } from '../../../base/errors.ts'
import type { Principal } from '../../trust/principals.ts'

export interface UserCall {
  readonly verb: 'GET' | 'POST'
  /** Path and query. */
  readonly path: string
  readonly body: string
  readonly principal: Principal
  /** Nodes that it went through. */
  readonly hops: number
  /** The child that passed it on. */
  readonly via?: string | undefined
}

/** Who gives the order, as it is journaled. */
export const byOf = ({ principal }: UserCall): string => principal.user.slice(0, 256).toWellFormed()

export function bodyOf({ body }: UserCall): unknown {
  try {
    return body === '' ? {} : JSON.parse(body)
  } catch {
    throw new MeshError('MESH0210', 'the body is not JSON')
  }
}
