/** Fetches the secrets of a build from the root just before it starts, encrypted end to end. */
import type { GiveCredentials } from '../../../build/attempt/credentials.ts'
import { parseWith } from '../../../wire/codec/cbor.ts'
import { openReleased, ReleaseAnswer, type ReleaseOrder } from '../../../wire/trust/secrets.ts'
import { makeBoxKeys } from '../../../wire/trust/sealed-box.ts'

/** Returns a function that fetches an attempt's secrets. `ask` calls the coordinator and throws on refusal. */
export function askSecrets(
  ask: (path: string, body: ReleaseOrder) => Promise<unknown>,
): GiveCredentials {
  return async ({ attempt }) => {
    const keys = makeBoxKeys()
    const key = Buffer.from(keys.publicKey).toString('base64')
    const answer = await ask('/api/releases', { attempt, key })
    const { sealed } = parseWith(ReleaseAnswer, answer, 'secrets')
    return openReleased(sealed, keys)
  }
}
