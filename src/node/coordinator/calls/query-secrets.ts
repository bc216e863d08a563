/** Fetches the secrets of a build from the root just before it starts, encrypted end to end. */
import type { GiveCredentials } from '../../../build/attempt/credentials.ts'
import { parseWith } from '../../../wire/codec/cbor.ts'
import { openReleased, ReleaseAnswer, type ReleaseOrder } from '../../../wire/trust/secrets.ts'
import { makeBoxKeys } from '../../../wire/trust/sealed-box.ts'

/** `ask` sends an order of this node to the owner, and throws what that refuses with. */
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
