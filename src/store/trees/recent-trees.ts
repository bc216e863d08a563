/** Recently fetched trees. Requests name them, so that the sender can omit the directories that they contain. */
import { BoundedMap } from '../../base/bounded-map.ts'
import { BASE_TREES_MAX } from '../../wire/blobs/cas-messages.ts'
import type { Digest } from '../../wire/core/digest.ts'

const PER_LIST_MAX = BASE_TREES_MAX / 3
const SENDERS_MAX = 256

export class RecentTrees {
  readonly #latest = new BoundedMap<Digest, true>(PER_LIST_MAX)
  /** Recent large trees; kept separately, so that many small jobs cannot evict a tree that is costly to resend. */
  readonly #large = new BoundedMap<Digest, true>(PER_LIST_MAX)
  /** Recent trees per sender: a tree helps only if the sender has it, and other users' jobs must not evict it. */
  readonly #bySender = new BoundedMap<string, BoundedMap<Digest, true>>(SENDERS_MAX)

  add(
    roots: readonly Digest[],
    { isLarge, senders }: { readonly isLarge: boolean; readonly senders: Iterable<string> },
  ): void {
    const lists = isLarge ? [this.#latest, this.#large] : [this.#latest]
    for (const sender of senders) {
      const list = this.#bySender.get(sender) ?? new BoundedMap<Digest, true>(PER_LIST_MAX)
      this.#bySender.setNewest(sender, list)
      lists.push(list)
    }
    for (const list of lists)
      for (const root of roots.slice(-PER_LIST_MAX)) list.setNewest(root, true)
  }

  basesFor(sender: string): Digest[] {
    const own = this.#bySender.get(sender)?.keys() ?? []
    return [...new Set([...own, ...this.#large.keys(), ...this.#latest.keys()])]
  }
}
