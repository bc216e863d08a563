/** The coordinator's API for secrets: see wire/trust/secrets.ts. */
import { MeshError } from '../../../base/errors.ts'
import { isAttemptLive } from '../../../scheduler/state/model.ts'
import type { State } from '../../../scheduler/state/state.ts'
import { parseWith } from '../../../wire/codec/cbor.ts'
import { CredentialName } from '../../../wire/core/names.ts'
import type { FetchSecretsRequest, PutSecretRequest } from '../../../wire/trust/secrets.ts'
import {
  encryptSecrets,
  type FetchSecretsResponse,
  type SecretView,
} from '../../../wire/trust/secrets.ts'
import { callerNameOf, type UserCall } from '../calls/user-call.ts'
import type { SecretVault } from '../../trust/secret-vault.ts'

export interface SecretsApiDeps {
  /** The secret vault; undefined except at the root. */
  readonly secrets: SecretVault | undefined
  readonly state: Pick<State, 'attempts'>
  readonly selfName: () => string
  /** The tags of the root's own worker. */
  readonly ownTags: () => readonly string[]
  readonly isMember: (name: string) => boolean
}

export class SecretsApi {
  readonly #deps: SecretsApiDeps

  constructor(deps: SecretsApiDeps) {
    this.#deps = deps
  }

  list(): SecretView[] {
    return this.#store.list()
  }

  async set(name: string, order: PutSecretRequest, call: UserCall): Promise<SecretView> {
    if (call.hops > 0) throw forwardedSecretError(this.#deps.selfName())
    const id = parseWith(CredentialName, name, 'name of a secret')
    const store = this.#store
    for (const user of order.users) {
      const [member = ''] = user.split('/')
      // A secret for a free name would go to whoever joins under that name.
      if (user !== '*' && !this.#deps.isMember(member))
        throw new MeshError(
          'MESH0601',
          `--user ${user}: no member is called ${JSON.stringify(member)}`,
          {
            hints: [
              'list them: mesh members',
              'let the member join first, and then set the secret',
            ],
          },
        )
    }
    return store.put(id, order, callerNameOf(call))
  }

  remove(name: string): Promise<SecretView> {
    return this.#store.remove(name)
  }

  /** Returns a running attempt's secrets, encrypted for the calling worker. */
  release({ attempt, key }: FetchSecretsRequest, call: UserCall): FetchSecretsResponse {
    const { state, selfName, ownTags } = this.#deps
    const found = state.attempts.get(attempt)
    if (found === undefined || !isAttemptLive(found))
      throw new MeshError('MESH0601', `no attempt ${attempt} runs that is given secrets`)
    const { user, tags } = call.principal
    const allowed = user === selfName() ? ownTags() : tags
    const users = [...found.job.waiters].map(({ request }) => request.wire.user)
    const to = { name: user, tags: allowed, users }
    const released = this.#store.release(found.job.credentials, to)
    return { sealed: encryptSecrets(released, key) }
  }

  get #store(): SecretVault {
    if (this.#deps.secrets !== undefined) return this.#deps.secrets
    throw new MeshError('MESH0120', 'secrets are kept by the root, which is unreachable')
  }
}

/** Returns the error for setting a secret through other nodes, which could read its value. */
export const forwardedSecretError = (root: string): MeshError =>
  new MeshError('MESH0604', 'nodes on the way could read the secret: set it at the root', {
    hints: [`on ${root} itself, or from here: mesh --node https://${root}:7420 secret set …`],
  })
