/** Asks the root to create a join token, encrypted so that no node in between can read it. */
import { CreateTokenResponse, type CreateTokenRequest } from '../../wire/api/members.ts'
import { makeBoxKeys, unseal } from '../../wire/trust/sealed-box.ts'
import type { Client } from './client.ts'

export type NewToken = Omit<CreateTokenResponse, 'sealed'> & { readonly token: string }

export async function requestJoinToken(
  client: Client,
  order: CreateTokenRequest,
): Promise<NewToken> {
  const keys = makeBoxKeys()
  const key = Buffer.from(keys.publicKey).toString('base64url')
  const { sealed, ...made } = await client.call('POST /api/tokens', CreateTokenResponse, {
    query: { key },
    body: order,
  })
  const token = Buffer.from(unseal(Buffer.from(sealed, 'base64'), keys)).toString()
  return { ...made, token }
}
