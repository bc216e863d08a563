/** The members whose version is too old for this node, for `mesh status`. */
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Clock } from '../../base/clock.ts'
import { OUTDATED_PEERS_MAX } from '../../wire/api/node-health.ts'

/** A peer that was not seen again for this long is taken to be switched off. */
export const OUTDATED_MS = 2 * 60_000

export class OutdatedPeers {
  readonly #clock: Clock
  readonly #seen = new BoundedMap<string, { readonly text: string; readonly atMs: number }>(
    OUTDATED_PEERS_MAX,
  )

  constructor(clock: Clock) {
    this.#clock = clock
  }

  add(peerId: string, text: string): void {
    this.#seen.setNewest(peerId, { text, atMs: this.#clock.nowMs() })
  }

  delete(peerId: string): void {
    this.#seen.delete(peerId)
  }

  problems(): string[] {
    const sinceMs = this.#clock.nowMs() - OUTDATED_MS
    return [...this.#seen.values()].filter(({ atMs }) => atMs > sinceMs).map(({ text }) => text)
  }
}
