/** Decides whether a new build waits for a root that cannot be reached, or is left to the client's own machine. */
import { sleep, type Clock } from '../../base/clock.ts'
import { hasCode, messageOf } from '../../base/errors.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'

/** A root that was lost within this time is waited for. */
const WAIT_MS = 60_000
const ANSWER_MS = 3_000
const RETRY_MS = 1_000
/** The root may have come and gone since a question that is this old. */
const STALE_MS = 10 * 60_000

export interface Absence {
  readonly reason: string
  readonly isRecent: boolean
}

interface Deps {
  readonly clock: Clock
  /** Since when this node has had no parent, if it has none. Behind a relay, only a question shows the root's loss. */
  readonly parentLostAtMs: () => number | undefined
}

/** Makes any call that only the root answers. */
type AskRoot = () => Promise<unknown>

export class RootAbsence {
  readonly #deps: Deps
  #seen: { readonly sinceMs: number; readonly lastMs: number } | undefined

  constructor(deps: Deps) {
    this.#deps = deps
  }

  /** Returns undefined if the root answers, even with a refusal. */
  async check(ask: AskRoot): Promise<Absence | undefined> {
    const { clock, parentLostAtMs } = this.#deps
    const asking = ask().then(
      () => undefined,
      (error: unknown) => (hasCode(error, 'MESH0120', 'MESH0505') ? messageOf(error) : undefined),
    )
    const late = `the root has not answered for ${ANSWER_MS / 1000} s`
    const reason = await withTimeoutFallback(clock, asking, { limitMs: ANSWER_MS, late })
    const [nowMs, seen] = [clock.nowMs(), this.#seen]
    if (reason === undefined) return (this.#seen = undefined)
    const seenMs = seen !== undefined && nowMs - seen.lastMs < STALE_MS ? seen.sinceMs : nowMs
    const sinceMs = Math.min(seenMs, parentLostAtMs() ?? Infinity)
    this.#seen = { sinceMs, lastMs: nowMs }
    return { reason, isRecent: nowMs - sinceMs < WAIT_MS }
  }

  /** Call when another question has had its answer, so that the next outage counts from its own start. */
  heard(): void {
    this.#seen = undefined
  }

  /** Waits for a root that was lost recently. Returns the reason if it stays away. */
  async outwait(ask: AskRoot, signal: AbortSignal): Promise<string | undefined> {
    for (;;) {
      const absence = await this.check(ask)
      if (absence?.isRecent !== true) return absence?.reason
      await sleep(this.#deps.clock, RETRY_MS, signal)
    }
  }
}
