/** Fetches the secrets of a build from the root just before it starts, encrypted end to end. */
import type { CredentialProvider } from '../../../worker/attempt/credentials.ts'
import { parseWith } from '../../../wire/codec/cbor.ts'
import {
  decryptSecrets,
  FetchSecretsResponse,
  type FetchSecretsRequest,
} from '../../../wire/trust/secrets.ts'
import { makeBoxKeys } from '../../../wire/trust/sealed-box.ts'

/** Returns a function that fetches an attempt's secrets. `ask` calls the coordinator and throws on refusal. */
export function secretsFetcher(
  ask: (path: string, body: FetchSecretsRequest) => Promise<unknown>,
): CredentialProvider {
  return async ({ attempt }) => {
    const keys = makeBoxKeys()
    const key = Buffer.from(keys.publicKey).toString('base64')
    const answer = await ask('/api/releases', { attempt, key })
    const { sealed } = parseWith(FetchSecretsResponse, answer, 'secrets')
    return decryptSecrets(sealed, keys)
  }
}
