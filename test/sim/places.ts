/** Tracks the current and past holders of each blob in a simulation. */
import type { Digest } from '../../src/wire/core/digest.ts'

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

  isEverywhere(digest: Digest): boolean {
    return this.#everywhere.has(digest)
  }

  remove(digest: Digest, peerId: string): void {
    this.#now.get(digest)?.delete(peerId)
  }

  has(digest: Digest, peerId: string): boolean {
    return this.#everywhere.has(digest) || this.#now.get(digest)?.has(peerId) === true
  }

  /** Reports whether the peer has ever held the blob. */
  had(digest: Digest, peerId: string): boolean {
    return this.#everywhere.has(digest) || this.#ever.get(digest)?.has(peerId) === true
  }

  /** Moves a machine's blobs to its new peer id. */
  rename(from: string, to: string): void {
    for (const places of [this.#now, this.#ever])
      for (const peers of places.values()) if (peers.delete(from)) peers.add(to)
  }

  isLost(digest: Digest): boolean {
    return !this.#everywhere.has(digest) && (this.#now.get(digest)?.size ?? 0) === 0
  }

  /** Removes the blob from all holders. Returns false if there were none. */
  lose(digest: Digest): boolean {
    return this.#now.delete(digest)
  }
}
