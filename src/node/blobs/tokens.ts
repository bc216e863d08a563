/**
 * The access token that this node presents to peers. It is issued by the coordinator, renewed early, and kept while the
 * coordinator is offline. This node accepts only tokens from the same issuer.
 */
import type { Logger } from 'pino'
import { deadline, type Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import {
  verifyAccessToken,
  ACCESS_TOKEN_TTL_MS,
  type TokenHolder,
} from '../../wire/trust/access-token.ts'

/** Token age at which renewal starts, leaving two thirds of the lifetime to survive a parent's outage. */
const RENEW_MS = ACCESS_TOKEN_TTL_MS / 3
const ASK_MS_MAX = 10_000
/** Minimum age at which a rejected token is replaced. If a fresh token is rejected, the next would be too. */
const FRESH_MS = 10_000

interface Held {
  readonly text: string
  readonly issuer: string
  readonly sinceMs: number
}

export class AccessTokenSource {
  readonly #clock: Clock
  readonly #log: Logger
  readonly #self: TokenHolder
  readonly #ask: (self: TokenHolder, signal: AbortSignal) => Promise<string>
  readonly #firstToken = Promise.withResolvers<void>()
  #held: Held | undefined
  #renewing: Promise<Held> | undefined

  constructor(
    deps: {
      readonly clock: Clock
      readonly log: Logger
      /** Requests a token from the coordinator, which is this node or an ancestor. */
      readonly ask: (self: TokenHolder, signal: AbortSignal) => Promise<string>
    },
    self: TokenHolder,
  ) {
    this.#clock = deps.clock
    this.#log = deps.log
    this.#ask = deps.ask
    this.#self = self
  }

  /** The coordinator that issued this node's token; undefined until the first token arrives. */
  get issuer(): string | undefined {
    return this.#held?.issuer
  }

  get held(): string | undefined {
    return this.#held?.text
  }

  /** Resolves when this node has its first access token, and so knows which coordinator issues them. */
  get first(): Promise<void> {
    return this.#firstToken.promise
  }

  /** Requests a new token in the background. A failure is retried at the next heartbeat. */
  renew(): void {
    this.#renewed().catch((error: unknown) =>
      this.#log.debug({ err: error }, 'token was not renewed'),
    )
  }

  /** Renews the token if it is missing or due for renewal. */
  beat(): void {
    if (this.#held === undefined || this.#ageMs(this.#held) >= RENEW_MS) this.renew()
  }

  /**
   * Returns the current token. Waits for a new one only if there is none yet, or if it equals `refused`, a token that a
   * peer has just rejected. Throws MESH0120, MESH0603 or the coordinator's error.
   */
  async current(options: {
    readonly refused?: string
    readonly signal: AbortSignal
  }): Promise<string> {
    const held = this.#held
    if (held !== undefined && held.text !== options.refused) return held.text
    if (held !== undefined && this.#ageMs(held) < FRESH_MS)
      throw new MeshError('MESH0603', 'it does not accept the newest token of this node')
    return (await raceWithAbort(this.#renewed(), options.signal)).text
  }

  #ageMs({ sinceMs }: Held): number {
    return this.#clock.nowMs() - sinceMs
  }

  #renewed(): Promise<Held> {
    this.#renewing ??= this.#fetch().finally(() => {
      this.#renewing = undefined
    })
    return this.#renewing
  }

  async #fetch(): Promise<Held> {
    const sinceMs = this.#clock.nowMs()
    using limit = deadline(
      this.#clock,
      ASK_MS_MAX,
      () => new MeshError('MESH0120', `no token came within ${ASK_MS_MAX / 1000} s`),
    )
    const text = await raceWithAbort(this.#ask(this.#self, limit.signal), limit.signal)
    const { holder, certificate, issuer } = verifyAccessToken(text)
    if (holder !== this.#self.holder || certificate !== this.#self.certificate)
      throw new MeshError('MESH0210', `the token that came is for another node, ${holder}`)
    this.#held = { text, issuer, sinceMs }
    this.#firstToken.resolve()
    return this.#held
  }
}
