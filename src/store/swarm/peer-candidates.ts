/**
 * Chooses the swarm peers to connect to, and retries full ones later. Some capacity is left for incoming peers, or the
 * first nodes would form a closed group. Pure.
 */

/** Number of neighbours that a node actively seeks; it accepts up to NEIGHBOURS_MAX. */
const SOUGHT_MAX = 12
/** Maximum number of candidates per swarm; more are ignored. */
const KNOWN_MAX = 256
const RETRY_MS = 1_000
const RETRY_MS_MAX = 30_000

interface PeerCandidate {
  state: 'idle' | 'joining'
  retryAtMs: number
  refusals: number
}

export class PeerCandidates {
  readonly #known = new Map<string, PeerCandidate>()

  /** Adds a peer that may be in the swarm. Peers are tried in the order in which they were added. */
  know(id: string): void {
    if (!this.#known.has(id) && this.#known.size < KNOWN_MAX)
      this.#known.set(id, { state: 'idle', retryAtMs: 0, refusals: 0 })
  }

  /** Schedules a retry for a peer that had too many neighbours, did not respond, or left. */
  refused(id: string, nowMs: number): void {
    const one = this.#known.get(id)
    if (one === undefined) return
    one.state = 'idle'
    one.retryAtMs = nowMs + Math.min(RETRY_MS_MAX, RETRY_MS * 2 ** one.refusals)
    one.refusals = Math.min(one.refusals + 1, 10)
  }

  taken(id: string): void {
    const one = this.#known.get(id)
    if (one !== undefined) one.state = 'idle'
  }

  /** Excludes a peer permanently. */
  forbid(id: string): void {
    this.#known.set(id, { state: 'idle', retryAtMs: Infinity, refusals: 0 })
  }

  /** Returns the peers to connect to now. The caller reports each outcome with `taken`, `refused` or `forbid`. */
  next(isMember: (id: string) => boolean, memberCount: number, nowMs: number): string[] {
    let sought = memberCount
    for (const { state } of this.#known.values()) if (state === 'joining') sought++
    const join: string[] = []
    for (const [id, one] of this.#known) {
      if (sought >= SOUGHT_MAX) break
      if (one.state === 'joining' || one.retryAtMs > nowMs || isMember(id)) continue
      one.state = 'joining'
      join.push(id)
      sought++
    }
    return join
  }

  nextDeadlineMs(nowMs: number): number | undefined {
    let dueAtMs: number | undefined
    for (const { state, retryAtMs } of this.#known.values())
      if (state === 'idle' && retryAtMs > nowMs && retryAtMs < Infinity)
        dueAtMs = Math.min(dueAtMs ?? Infinity, retryAtMs)
    return dueAtMs
  }
}
