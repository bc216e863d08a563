/** Asks the root what the user of a Nix or Guix session may supply, and passes that user's proofs on. */
import { BoundedMap } from '../../base/bounded-map.ts'
import { sleep, type Clock } from '../../base/clock.ts'
import { hasCode } from '../../base/errors.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import { FULL_RIGHTS } from '../../nix/graphs/prove-derivations.ts'
import { sha256 } from '../../wire/core/digest.ts'
import { PathRights, ProveDerivationsResponse } from '../../wire/jobs/nix-object-messages.ts'
import { callRoute, type AskJson } from '../../wire/routes/route-call.ts'
import type { ServeDeps } from './session.ts'

const ANSWER_MS = 2_000
const RETRY_MS = 1_000
/** A remote builder gets a session for each derivation, and cannot be told from `nix copy` before it builds. */
export const PRIVATE_NOTICE_MS = 60_000
const USERS_MAX = 1_000

interface Session {
  readonly ask: AskJson
  /** The user's token; empty for the users of the node's sockets. */
  readonly credential: string
  readonly signal: AbortSignal
  readonly notice: ((text: string) => void) | undefined
}

interface Rights extends Pick<ServeDeps, 'rights' | 'prove'> {
  /** Tells the user that a path is private. */
  readonly onPrivate: (path: string) => void
}

export class SessionRights {
  readonly #clock: Clock
  /** The root enforces the rights in any case, so its last answer may stand in while it is silent. */
  readonly #last = new BoundedMap<string, PathRights>(USERS_MAX)
  readonly #toldAtMs = new BoundedMap<string, number>(USERS_MAX)

  constructor(clock: Clock) {
    this.#clock = clock
  }

  of({ ask, credential, signal, notice }: Session): Rights {
    const key = sha256(credential)
    let answer: PathRights | undefined
    const known = (): PathRights => answer ?? this.#last.get(key) ?? FULL_RIGHTS
    let asking: Promise<void> | undefined
    const askOnce = (): Promise<void> =>
      (asking ??= callRoute(ask, 'GET /api/path-rights', PathRights, {}).then(
        (rights) => this.#last.setNewest(key, (answer = rights)),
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
        // Without its proofs, the build would be private. It waits for the root until its client leaves.
        for (;;) {
          try {
            return await callRoute(ask, 'POST /api/derivations', ProveDerivationsResponse, { body })
          } catch (error) {
            if (known().maySupply || !hasCode(error, 'MESH0120')) throw error
          }
          await sleep(this.#clock, RETRY_MS, signal)
        }
      },
      onPrivate: (path) => {
        if (notice === undefined) return
        const nowMs = this.#clock.nowMs()
        if (nowMs - (this.#toldAtMs.get(key) ?? -Infinity) < PRIVATE_NOTICE_MS) return
        this.#toldAtMs.setNewest(key, nowMs)
        const { advice = 'an operator can grant that right' } = known()
        notice(
          `paths such as ${path} are private to your builds, since you may not supply store paths; ${advice}`,
        )
      },
    }
  }
}
