/** Asks the root what the user of a Nix or Guix session may supply, and passes that user's proofs on. */
import { BoundedMap } from '../../base/bounded-map.ts'
import { sleep, type Clock } from '../../base/clock.ts'
import { hasCode } from '../../base/errors.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import { FULL_RIGHTS } from '../../nix/prove-derivations.ts'
import { sha256 } from '../../wire/core/digest.ts'
import { PathRights, ProveDerivationsResponse } from '../../wire/jobs/nix-object-messages.ts'
import { callRoute, type AskJson } from '../../wire/routes/route-call.ts'
import type { ServeDeps } from './session.ts'

const ANSWER_MS = 2_000
const RETRY_MS = 1_000
const USERS_MAX = 1_000

interface Session {
  readonly ask: AskJson
  /** The user's token; empty for the users of the node's sockets. */
  readonly credential: string
  readonly signal: AbortSignal
}

export class SessionRights {
  readonly #clock: Clock
  /** The root enforces the rights in any case, so its last answer may stand in while it is silent. */
  readonly #last = new BoundedMap<string, PathRights>(USERS_MAX)

  constructor(clock: Clock) {
    this.#clock = clock
  }

  of({ ask, credential, signal }: Session): Pick<ServeDeps, 'rights' | 'prove'> {
    const key = sha256(credential)
    const known = (): PathRights => this.#last.get(key) ?? FULL_RIGHTS
    let asking: Promise<void> | undefined
    const askOnce = (): Promise<void> =>
      (asking ??= callRoute(ask, 'GET /api/path-rights', PathRights, {}).then(
        (rights) => {
          const { keys } = (rights.isRootAway && this.#last.get(key)) || rights
          this.#last.setNewest(key, { ...rights, keys })
        },
        () => {
          asking = undefined
        },
      ))
    return {
      rights: () =>
        withTimeoutFallback(this.#clock, askOnce(), { limitMs: ANSWER_MS, late: undefined }).then(
          known,
        ),
      prove: async (body) => {
        // A build waits for the root until its client leaves.
        for (;;) {
          try {
            return await callRoute(ask, 'POST /api/derivations', ProveDerivationsResponse, { body })
          } catch (error) {
            if (known().maySupply || !hasCode(error, 'MESH0120')) throw error
          }
          await sleep(this.#clock, RETRY_MS, signal)
        }
      },
    }
  }
}
