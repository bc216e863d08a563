/**
 * The client's identity for remote nodes: either stored by `mesh login`, or derived deterministically from MESH_TOKEN
 * on stateless machines.
 */
import { hasCode, MeshError } from '../../base/errors.ts'
import { sha256 } from '../../wire/core/digest.ts'
import { signerOfSeed } from '../../wire/core/signature.ts'
import {
  decodeJoinToken,
  httpsUrlOf,
  statelessMemberName,
  statelessSeedOf,
  type JoinToken,
} from '../../wire/trust/join-token.ts'
import type { Context } from '../invocation/context.ts'
import { redeemJoinToken, LOGIN_HINTS } from './handshake.ts'
import { readLogin, type StoredLogin } from './login-file.ts'
import { toUnreachableError } from './node-connection.ts'
import { TlsAgent } from './tls-agent.ts'

/** Returns the identity from MESH_TOKEN or the login file. Throws MESH0603 if neither exists, or a join error. */
export async function loadClientIdentity(context: Context): Promise<StoredLogin> {
  const { env } = context
  const text = env['MESH_TOKEN']
  if (text) {
    const token = tokenOf(text)
    const seed = statelessSeedOf(token.secret)
    return joinByToken(context, token, { seed, name: statelessMemberName(sha256(token.secret)) })
  }
  const login = await readLogin(env)
  if (login !== undefined) return login
  throw new MeshError(
    'MESH0603',
    'a remote node requires authentication, and you are not logged in',
    { hints: LOGIN_HINTS },
  )
}

/** Decodes the value of MESH_TOKEN. Throws MESH0110, naming the variable. */
function tokenOf(text: string): JoinToken {
  try {
    return decodeJoinToken(text)
  } catch (error) {
    if (!(error instanceof MeshError)) throw error
    const { code, message, hints } = error
    throw new MeshError(code, message, { where: 'MESH_TOKEN', hints, cause: error })
  }
}

/** Error codes for an address that does not reach the root. On another network it may be a different machine. */
const NOT_THE_ROOT = ['MESH0120', 'MESH0112'] as const

/** Joins by trying each root address in the token. Throws the last error if all fail. */
export async function joinByToken(
  context: Context,
  token: JoinToken,
  { seed, name }: { readonly seed: Uint8Array<ArrayBuffer>; readonly name: string },
): Promise<StoredLogin> {
  const { clock } = context
  let failure: unknown = new MeshError('MESH0120', 'the token names no address for clients', {
    hints: ['start the root with --http :7420, and make another token'],
  })
  const roots = token.places.flatMap(httpsUrlOf)
  for (const place of roots) {
    const url = new URL(place)
    const agent = new TlsAgent(context, url)
    try {
      const joined = await redeemJoinToken(
        { clock, agent, url, signer: signerOfSeed(seed) },
        token,
        name,
      )
      const { certificate, successions } = joined
      return { v: 1, url: url.origin, roots, seed, certificate, successions }
    } catch (error) {
      failure = toUnreachableError(error, url)
      if (!hasCode(failure, ...NOT_THE_ROOT)) throw failure
    } finally {
      agent.destroy()
    }
  }
  throw failure
}
