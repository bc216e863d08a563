/** Asks the root to create a join token, encrypted so that no node in between can read it. */
import { TokenMade, type TokenOrder } from '../../wire/api/members.ts'
import { makeBoxKeys, unseal } from '../../wire/trust/sealed-box.ts'
import type { Client } from './client.ts'

export type NewToken = Omit<TokenMade, 'sealed'> & { readonly token: string }

export async function makeToken(client: Client, order: TokenOrder): Promise<NewToken> {
  const keys = makeBoxKeys()
  const key = Buffer.from(keys.publicKey).toString('base64url')
  const { sealed, ...made } = await client.send(TokenMade, 'POST', `/api/tokens?key=${key}`, order)
  const token = Buffer.from(unseal(Buffer.from(sealed, 'base64'), keys)).toString()
  return { ...made, token }
}
