/** Notices for clients that follow a request while its coordinator, the root, is unreachable. */
import type { Clock, Timer } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import type { Event } from '../../../wire/api/api.ts'

/** Delay before reporting an outage, since a broken link is often replaced quickly. */
const UNTOLD_MS = 3_000
const LOOK_MS = 2_000
const SILENT_LOOKS_MAX = 3

/** Emits one notice per event stream when the root is lost, and one when it is back. */
export class RootOutageNotices {
  readonly #clock: Clock
  #sinceMs: number | undefined
  #isTold = false

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Returns a notice once the outage has outlasted a grace period. Call repeatedly while the root is unreachable. */
  lasts(reason: string): Event[] {
    const nowMs = this.#clock.nowMs()
    this.#sinceMs ??= nowMs
    if (nowMs - this.#sinceMs < UNTOLD_MS) return []
    return this.tell(`${reason}; waiting until the root is back`)
  }

  /** Returns a notice immediately, unless this outage has already been reported. */
  tell(text: string): Event[] {
    if (this.#isTold) return []
    this.#isTold = true
    return [this.#notice('lost', text)]
  }

  ends(): Event[] {
    const wasTold = this.#isTold
    this.#sinceMs = undefined
    this.#isTold = false
    return wasTold ? [this.#notice('back', 'the root is back')] : []
  }

  #notice(root: 'lost' | 'back', text: string): Event {
    return { type: 'notice', at: new Date(this.#clock.wallMs()).toISOString(), text, root }
  }
}

interface Parent {
  readonly isHeard: boolean
  readonly remote: { readonly record: { readonly name: string } }
}

export const parentUnresponsiveError = (link: Parent): MeshError =>
  new MeshError(
    'MESH0120',
    `the root cannot be reached: ${link.remote.record.name} does not answer`,
  )

/** Returns a signal that also aborts if the parent goes silent, since a dead machine's link stays open for 30 s. */
export function abortWhenUnresponsive(
  clock: Clock,
  link: Parent,
  signal: AbortSignal,
): Disposable & { readonly signal: AbortSignal } {
  const controller = new AbortController()
  let timer: Timer
  const lookLater = (silentLooks: number): void => {
    if (silentLooks === SILENT_LOOKS_MAX) controller.abort(parentUnresponsiveError(link))
    else timer = clock.setTimer(LOOK_MS, () => lookLater(link.isHeard ? 0 : silentLooks + 1))
  }
  lookLater(0)
  return {
    signal: AbortSignal.any([signal, controller.signal]),
    [Symbol.dispose]: () => timer.cancel(),
  }
}
