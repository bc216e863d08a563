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
  /** Called when secrets change, to update the root's own tags: it has every tag that any secret requires. */
  readonly onTags: () => void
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
    const view = await this.#store.put(id, order, callerNameOf(call))
    this.#deps.onTags()
    return view
  }

  async remove(name: string): Promise<SecretView> {
    const view = await this.#store.remove(name)
    this.#deps.onTags()
    return view
  }

  /** Returns a running attempt's secrets, encrypted for the calling worker. */
  release({ attempt, key }: FetchSecretsRequest, call: UserCall): FetchSecretsResponse {
    const { state, selfName } = this.#deps
    const found = state.attempts.get(attempt)
    if (found === undefined || !isAttemptLive(found))
      throw new MeshError('MESH0601', `no attempt ${attempt} runs that is given secrets`)
    const { user, tags } = call.principal
    // The root has access to all secrets.
    const allowed = user === selfName() ? ('all' as const) : tags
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
