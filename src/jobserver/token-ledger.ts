/**
 * Decides how many jobserver tokens each build should have. Pure.
 *
 * A token is the right to run one job beyond the first. The node grants each build a number of them. Unused tokens are
 * lent to builds that want more, and return as soon as the lender takes its last free one; to make that visible, a
 * lender keeps one free token. Tokens in use are never revoked: the excess is owed, and no other build gets it before
 * it is returned.
 *
 * Invariant: giving never raises the tokens in circulation above the total granted.
 */

export interface TokenSample {
  /** Number of tokens in the FIFO. */
  readonly free: number
  /** Number of CPUs that the build keeps busy, if known. */
  readonly busy?: number | undefined
}

/** A build's current and target token counts. */
export interface TokenAccount {
  readonly id: string
  readonly granted: number
  /** Maximum number of tokens, including borrowed ones. */
  readonly most: number
  /** Tokens in circulation: in the build's FIFO or held by its jobs. */
  readonly placed: number
  /** Number of job tokens that the build should have: its grant, plus borrowed or minus lent tokens. */
  readonly wanted: number
}

/** Back-off, in sampling rounds, before a build that left borrowed job tokens unused may borrow more. */
const DEAF_SAMPLES = 25
/** A CPU counts as busy if it is idle for less than this fraction. */
const BUSY_SLACK = 0.25

interface State {
  readonly id: string
  granted: number
  most: number
  placed: number
  wanted: number
  /** Free tokens in the last sample; undefined before the first. */
  free: number | undefined
  /** Lendable job tokens: those free in the last two samples, less any CPU load that the build runs without tokens. */
  idle: number
  isHungry: boolean
  /** Number of sampling rounds left until the build may borrow more job tokens. */
  deaf: number
}

export class TokenLedger {
  readonly #states = new Map<string, State>()

  get accounts(): TokenAccount[] {
    return [...this.#states.values()]
  }

  get grantedCount(): number {
    return this.#sum((state) => state.granted)
  }

  find(id: string): TokenAccount | undefined {
    return this.#states.get(id)
  }

  /** Adds a build, initially with no tokens in circulation. */
  open(id: string, granted: number, most: number): void {
    this.#states.set(id, {
      id,
      granted,
      most,
      placed: 0,
      wanted: granted,
      free: undefined,
      idle: 0,
      isHungry: false,
      deaf: 0,
    })
    this.#share()
  }

  grant(id: string, granted: number): void {
    const state = this.#states.get(id)
    if (state === undefined || state.granted === granted) return
    state.granted = granted
    this.#share()
  }

  /** Removes a build and frees all its tokens, whether or not its processes returned them. */
  close(id: string): void {
    if (this.#states.delete(id)) this.#share()
  }

  /** Records each build's measured job token use, and recomputes how idle tokens are lent between builds. */
  sampled(samples: ReadonlyMap<string, TokenSample>): void {
    for (const [id, sample] of samples) {
      const state = this.#states.get(id)
      if (state !== undefined) look(state, sample)
    }
    this.#share()
  }

  /** Records that `count` tokens were removed from a build's FIFO. */
  took(id: string, count: number): void {
    const state = this.#states.get(id)
    if (state === undefined) return
    state.placed -= count
    if (state.free !== undefined) state.free = Math.max(0, state.free - count)
    state.idle = Math.max(0, state.idle - count)
  }

  /** Returns the number of job tokens to write to each build's FIFO, and records them as issued. */
  give(): Map<string, number> {
    const gifts = new Map<string, number>()
    let room = this.grantedCount - this.#sum((state) => state.placed)
    while (room > 0) {
      const poorest = [...this.#states.values()]
        .filter((state) => state.placed < state.wanted)
        .toSorted((a, b) => a.placed - b.placed)[0]
      if (poorest === undefined) break
      poorest.placed++
      room--
      gifts.set(poorest.id, (gifts.get(poorest.id) ?? 0) + 1)
    }
    return gifts
  }

  /** Gives each build as much of its own grant as it needs, and lends the rest to the builds with the fewest tokens. */
  #share(): void {
    const states = [...this.#states.values()]
    let pot = 0
    for (const state of states) {
      state.wanted = Math.min(state.granted, needOf(state))
      pot += state.granted - state.wanted
    }
    const borrowers = states.filter((state) => needOf(state) > state.wanted)
    while (pot > 0) {
      const poorest = borrowers
        .filter((state) => state.wanted < needOf(state))
        .toSorted((a, b) => a.wanted - b.wanted)[0]
      if (poorest === undefined) break
      poorest.wanted++
      pot--
    }
    // Job tokens that no build needs now stay with their original build, which can then use them without delay.
    for (const state of states) {
      if (pot === 0) break
      const back = Math.min(pot, Math.max(0, state.granted - state.wanted))
      state.wanted += back
      pot -= back
    }
  }

  #sum(of: (state: State) => number): number {
    let sum = 0
    for (const state of this.#states.values()) sum += of(state)
    return sum
  }
}

function look(state: State, { free, busy }: TokenSample): void {
  const spare =
    busy === undefined
      ? state.placed
      : Math.max(0, Math.floor(state.placed + 1 + BUSY_SLACK - busy))
  state.idle = Math.min(free, state.free ?? 0, spare)
  state.free = free
  state.deaf = Math.max(0, state.deaf - 1)
  // Borrowed tokens are idle, so the build cannot run more jobs in parallel.
  if (state.placed > state.granted && state.idle > 0) state.deaf = DEAF_SAMPLES
  // A build without job tokens still runs one job; only that job's CPU use shows whether it could use more.
  const isBusy = state.placed > 0 || busy === undefined || busy > 1 - BUSY_SLACK
  state.isHungry = free === 0 && isBusy
}

/** Returns the number of tokens that a build could use. */
function needOf(state: State): number {
  if (state.isHungry) return Math.max(state.granted, state.deaf > 0 ? state.placed : state.most)
  const inUse = state.placed - state.idle
  if (state.idle === 0) return Math.max(state.granted, inUse)
  return inUse >= state.granted ? inUse : inUse + 1
}
