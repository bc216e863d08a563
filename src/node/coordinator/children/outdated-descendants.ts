/** Finds the nodes that are too old for the root, but that a relay of the version in between has admitted. */
import type { Clock } from '../../../base/clock.ts'
import { isOutdatedProgram, tooOldText } from '../../../wire/trust/protocol-version.ts'
import { OUTDATED_MS, type OutdatedPeers } from '../../trust/outdated-peers.ts'
import type { SubtreeQueries } from './subtree-queries.ts'

interface Deps {
  readonly clock: Clock
  readonly subtreeQueries: Pick<SubtreeQueries, 'nodes'>
  readonly outdated: OutdatedPeers
  /** The number of connected nodes below this node's children. */
  readonly belowCount: () => number
  readonly self: () => { readonly name: string; readonly program: string }
}

export class OutdatedDescendants {
  readonly #deps: Deps
  #surveyed = { belowCount: 0, atMs: -Infinity }

  constructor(deps: Deps) {
    this.#deps = deps
  }

  /** Asks the relays for the versions of their nodes if those may have changed. */
  async survey(signal: AbortSignal): Promise<void> {
    const { clock, subtreeQueries, outdated, self } = this.#deps
    const [belowCount, atMs] = [this.#deps.belowCount(), clock.nowMs()]
    const isRecent = atMs - this.#surveyed.atMs < OUTDATED_MS / 2
    if (belowCount === 0 || (belowCount === this.#surveyed.belowCount && isRecent)) return
    this.#surveyed = { belowCount, atMs }
    for (const node of await subtreeQueries.nodes({ depth: 0, signal, asksAllRelays: true })) {
      const { peerId, name, state, versions } = node
      if (state === 'lost') continue
      if (!isOutdatedProgram(versions.mesh)) outdated.delete(peerId)
      else outdated.add(peerId, tooOldText({ name, program: versions.mesh }, self()))
    }
  }
}
