/** An LRU cache of pulled images, stored among the journal's named images. */
import type { Clock } from '../../../base/clock.ts'
import { hasCode, MeshError } from '../../../base/errors.ts'
import type { ImageJournalRecord, ImageNameTable } from '../../../scheduler/state/images.ts'
import { listReachableBlobs } from '../../../store/reachable-blobs.ts'
import type { FsBlobStore } from '../../../store/fs-blob-store.ts'
import type { Digest } from '../../../wire/core/digest.ts'
import { parseReference } from '../../../wire/images/image-reference.ts'
import { IMAGES_MAX, type NamedImage } from '../../../wire/images/images.ts'
import type { ImageReplicationGoal } from '../blobs/image-goal.ts'

export const PULLED_IMAGES_MAX = 100

export interface PulledImagesDeps {
  readonly clock: Clock
  readonly images: ImageNameTable
  readonly store: FsBlobStore
  readonly replicationGoal: Pick<ImageReplicationGoal, 'of'>
  /** Journals the change, and resolves once it is on disk. */
  readonly record: (fact: ImageJournalRecord) => Promise<void>
  readonly onChange: () => void
}

export type PulledImage = NamedImage & { readonly pulled: NonNullable<NamedImage['pulled']> }

const isPulled = (image: NamedImage | undefined): image is PulledImage =>
  image?.pulled !== undefined

export class PulledImages implements Disposable {
  readonly #deps: PulledImagesDeps
  /** Time of each image's last use since startup. */
  readonly #usedAtWallMs = new WeakMap<NamedImage, number>()
  /** Local retainers on the images that no store node has yet. */
  readonly #held = new Map<Digest, Disposable>()

  constructor(deps: PulledImagesDeps) {
    this.#deps = deps
  }

  find(name: string): PulledImage | undefined {
    const image = this.#deps.images.find(name)
    return isPulled(image) ? image : undefined
  }

  /** Returns the repository's pulled images, across all versions, systems and logins. */
  ofRepository(repository: string): PulledImage[] {
    return this.#all().filter(
      ({ reference = '' }) => parseReference(reference).repository === repository,
    )
  }

  used(image: PulledImage): void {
    this.#usedAtWallMs.set(image, this.#deps.clock.wallMs())
  }

  /** Returns whether a store node or this node still has all of the image's files. */
  async isComplete({ digest, size }: PulledImage): Promise<boolean> {
    const { replicationGoal, store } = this.#deps
    if (replicationGoal.of(digest).stores.length > 0) return true
    try {
      const blobs = await listReachableBlobs(store, [{ kind: 'dir', digest, size }])
      return (await store.missing(blobs)).length === 0
    } catch (error) {
      if (hasCode(error, 'MESH0501')) return false
      throw error
    }
  }

  /** Journals the image, evicting others if needed. Throws MESH0211 if uploaded images use up the limit. */
  async set(image: Omit<PulledImage, 'version' | 'atWall'>): Promise<void> {
    const { clock, images, record, onChange } = this.#deps
    const { name, by } = image
    while (images.find(name) === undefined) {
      const all = this.#all()
      if (all.length < PULLED_IMAGES_MAX && images.size < IMAGES_MAX) break
      const [oldest] = this.#oldestFirst()
      if (oldest === undefined)
        throw new MeshError('MESH0211', `${IMAGES_MAX} images have names, and that is the limit`, {
          hints: ['remove a name: mesh image rm NAME'],
        })
      await record({ type: 'image-removed', name: oldest.name, by, atWall: clock.wallMs() })
    }
    const version = (images.find(name)?.version ?? 0) + 1
    await record({ ...image, type: 'image-set', version, atWall: clock.wallMs() })
    this.holdOnlyCopies()
    onChange()
  }

  /**
   * Removes the least recently used image that may go, and returns whether there was one. The most recently used image
   * always stays, since its build may not have been submitted yet.
   */
  async dropOldest(mayGo: (digest: Digest) => boolean): Promise<boolean> {
    const { clock, record, onChange } = this.#deps
    const image = this.#oldestFirst()
      .slice(0, -1)
      .find(({ digest }) => mayGo(digest))
    if (image === undefined) return false
    await record({ type: 'image-removed', name: image.name, by: image.by, atWall: clock.wallMs() })
    this.holdOnlyCopies()
    onChange()
    return true
  }

  #oldestFirst(): PulledImage[] {
    return this.#all().toSorted((a, b) => this.#lastUseOf(a) - this.#lastUseOf(b))
  }

  /** Protects the images that no store node has from local eviction. Call periodically. */
  holdOnlyCopies(): void {
    const { replicationGoal } = this.#deps
    const alone = this.#all().filter(({ digest }) => replicationGoal.of(digest).stores.length === 0)
    for (const [digest, retainer] of this.#held) {
      if (alone.some((image) => image.digest === digest)) continue
      retainer[Symbol.dispose]()
      this.#held.delete(digest)
    }
    for (const { digest, size } of alone)
      if (!this.#held.has(digest))
        this.#held.set(
          digest,
          this.#deps.store.retainers.use([{ digest, size, kind: 'dir' }], 'images'),
        )
  }

  #all(): PulledImage[] {
    return this.#deps.images.list().filter(isPulled)
  }

  #lastUseOf(image: PulledImage): number {
    return this.#usedAtWallMs.get(image) ?? image.atWall
  }

  [Symbol.dispose](): void {
    for (const retainer of this.#held.values()) retainer[Symbol.dispose]()
  }
}
