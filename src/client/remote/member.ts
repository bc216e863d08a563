/**
 * As whom a client asks a node elsewhere: as the member that `mesh login` made, or, in a machine that keeps nothing,
 * as the one that MESH_TOKEN makes, the same each time.
 */
import { hash } from 'node:crypto'
import { hasCode, MeshError } from '../../base/errors.ts'
import { derivedId } from '../../base/random.ts'
import { sha256 } from '../../wire/core/digest.ts'
import { signerOfSeed } from '../../wire/core/signature.ts'
import { decodeJoinToken, httpsUrlOf, type JoinToken } from '../../wire/trust/join-token.ts'
import type { Context } from '../invocation/context.ts'
import { join, TOKEN_HINTS } from './greet.ts'
import { readLogin, type Login } from './login-file.ts'
import { unreachable } from './meeting.ts'
import { TlsAgent } from './tls-agent.ts'

/** Throws MESH0603 where neither is there, and what joining does. */
export async function findMember(context: Context): Promise<Login> {
  const { env } = context
  const text = env['MESH_TOKEN']
  if (text) {
    const token = tokenOf(text)
    const seed = new Uint8Array(
      hash('sha256', Buffer.concat([KEY_CONTEXT, token.secret]), 'buffer'),
    )
    return joinByToken(context, token, { seed, name: derivedId('ci', sha256(token.secret), 8) })
  }
  const login = await readLogin(env)
  if (login !== undefined) return login
  throw new MeshError(
    'MESH0603',
    'a remote node requires authentication, and you are not logged in',
    { hints: TOKEN_HINTS },
  )
}

/** The token in the variable, which the error names. Throws MESH0110. */
function tokenOf(text: string): JoinToken {
  try {
    return decodeJoinToken(text)
  } catch (error) {
    if (!(error instanceof MeshError)) throw error
    const { code, message, hints } = error
    throw new MeshError(code, message, { where: 'MESH_TOKEN', hints, cause: error })
  }
}

const KEY_CONTEXT = Buffer.from('mesh key of a token v1\0')

/** Codes for an address where the root is not: in another network it may belong to another machine. */
const NOT_THE_ROOT = ['MESH0120', 'MESH0112'] as const

/** Asks the root at each place that the token names. Throws what the last one does. */
export async function joinByToken(
  context: Context,
  token: JoinToken,
  { seed, name }: { readonly seed: Uint8Array<ArrayBuffer>; readonly name: string },
): Promise<Login> {
  const { clock } = context
  let failure: unknown = new MeshError('MESH0120', 'the token names no address for clients', {
    hints: ['start the root with --http :7420, and make another token'],
  })
  const roots = token.places.flatMap(httpsUrlOf)
  for (const place of roots) {
    const url = new URL(place)
    const agent = new TlsAgent(context, url)
    try {
      const joined = await join({ clock, agent, url, signer: signerOfSeed(seed) }, token, name)
      const { certificate, successions } = joined
      return { v: 1, url: url.origin, roots, seed, certificate, successions }
    } catch (error) {
      failure = unreachable(error, url)
      if (!hasCode(failure, ...NOT_THE_ROOT)) throw failure
    } finally {
      agent.destroy()
    }
  }
  throw failure
}
