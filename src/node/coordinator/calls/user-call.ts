/** An authenticated API call (query or command), as seen by the node that handles it. */
import { MeshError } from '../../../base/errors.ts'
import type { Principal } from '../../trust/caller-authenticator.ts'

export interface UserCall {
  readonly verb: 'GET' | 'POST'
  /** URL path, including the query string. */
  readonly path: string
  readonly body: string
  readonly principal: Principal
  /** The caller's signature or bearer token, if it has shown one. */
  readonly proof?: Uint8Array | undefined
  /** Number of nodes that have forwarded the call. */
  readonly hops: number
  /** Peer id of the child that forwarded the call. */
  readonly via?: string | undefined
}

/** Returns the caller's user name, truncated for the journal. */
export const callerNameOf = ({ principal }: UserCall): string =>
  principal.user.slice(0, 256).toWellFormed()

export function bodyOf({ body }: UserCall): unknown {
  try {
    return body === '' ? {} : JSON.parse(body)
  } catch {
    throw new MeshError('MESH0210', 'the body is not JSON')
  }
}
