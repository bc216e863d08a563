/** Joins again with `node.join-token-file` when the mesh refuses this node's certificate and does not renew it. */
import type { Logger } from 'pino'
import type { Clock } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import { sameLists } from '../../../base/same-lists.ts'
import { decodeJoinToken } from '../../../wire/trust/join-token.ts'
import type { Identity } from '../../process/identity.ts'
import { packageVersion } from '../../../io/package-version.ts'
import type { NodeTrustState } from '../../trust/trust.ts'
import { readTokenFile } from './join-at-start.ts'
import { joinMesh } from './join-mesh.ts'

/**
 * Gets a certificate for the node's key and switches to it. The node must restart if that has changed its name or roles.
 * Throws MESH0104 or MESH0110 for a bad file, MESH0604 for an unsuitable token, and the errors of `joinMesh`.
 */
export async function rejoin(
  deps: { readonly clock: Clock; readonly log: Logger; readonly trust: NodeTrustState },
  {
    file,
    identity,
    signal,
  }: { readonly file: string; readonly identity: Identity; readonly signal: AbortSignal },
): Promise<{ readonly needsRestart: boolean }> {
  const { trust } = deps
  const { name, certificate: before, membership } = trust
  const token = decodeJoinToken(await readTokenFile(file))
  const isOfRoot = membership?.parents.some((parent) => parent.endsWith(token.root)) === true
  if (!isOfRoot || token.roles.includes('root'))
    throw new MeshError(
      'MESH0604',
      `the join token in ${file} is for ${isOfRoot ? 'a root' : 'another mesh'}`,
    )
  const joined = await joinMesh(deps, { token, identity, name, program: packageVersion(), signal })
  await trust.adopt(joined.membership)
  const after = joined.certificate
  return { needsRestart: after.name !== name || !sameLists(after.roles, before?.roles ?? []) }
}
