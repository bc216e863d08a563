/** Tracks the current and past holders of each blob in a simulation. */
import type { Digest } from '../../../src/wire/core/digest.ts'

export class Places {
  readonly #now = new Map<Digest, Set<string>>()
  readonly #ever = new Map<Digest, Set<string>>()
  readonly #everywhere = new Set<Digest>()

  add(digest: Digest, peerId: string): void {
    for (const places of [this.#now, this.#ever])
      places.set(digest, (places.get(digest) ?? new Set()).add(peerId))
  }

  /** Makes the blob permanently available, as if on a mirror. */
  addEverywhere(digest: Digest): void {
    this.#everywhere.add(digest)
  }

  /** Removes all blobs of a node whose disk is lost. */
  wipe(peerId: string): void {
    for (const peers of this.#now.values()) peers.delete(peerId)
  }

  has(digest: Digest, peerId: string): boolean {
    return this.#everywhere.has(digest) || this.#now.get(digest)?.has(peerId) === true
  }

  /** Returns the peers that have ever held the blob; undefined if it is everywhere. */
  everAt(digest: Digest): string[] | undefined {
    return this.#everywhere.has(digest) ? undefined : [...(this.#ever.get(digest) ?? [])]
  }

  /** Moves a machine's blobs to its new peer id. */
  rename(from: string, to: string): void {
    for (const [digest, peers] of this.#now) if (peers.delete(from)) this.add(digest, to)
  }

  isLost(digest: Digest): boolean {
    return !this.#everywhere.has(digest) && (this.#now.get(digest)?.size ?? 0) === 0
  }

  /** Removes the blob from all holders. Returns false if there were none. */
  lose(digest: Digest): boolean {
    return this.#now.delete(digest)
  }
}
