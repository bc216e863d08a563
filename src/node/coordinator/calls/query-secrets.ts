/** Fetches the secrets of a build from the root just before it starts, encrypted end to end. */
import type { CredentialProvider } from '../../../worker/attempt/credentials.ts'
import { decryptSecrets, FetchSecretsResponse } from '../../../wire/trust/secrets.ts'
import { makeBoxKeys } from '../../../wire/trust/sealed-box.ts'
import { callRoute, type AskJson } from '../../../wire/routes/route-call.ts'

/** Returns a function that fetches an attempt's secrets. `ask` calls the coordinator and throws on refusal. */
export function secretsFetcher(ask: AskJson): CredentialProvider {
  return async ({ attempt }) => {
    const keys = makeBoxKeys()
    const key = Buffer.from(keys.publicKey).toString('base64')
    const { sealed } = await callRoute(ask, 'POST /api/releases', FetchSecretsResponse, {
      body: { attempt, key },
    })
    return decryptSecrets(sealed, keys)
  }
}
