/**
 * Limits the space of the archives that are on their way into the store. An archive is optional, so all of them together
 * may evict only the share of the store that optional blobs have.
 */
import { MeshError } from '../../base/errors.ts'
import { formatSize } from '../../base/units.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'

export interface ArchiveAllowance extends Disposable {
  /** Makes the allowance at least this large. Throws MESH0503. */
  growTo(sizeBytes: number): void
}

export class ArchiveBudget {
  readonly #store: Pick<FsBlobStore, 'space'>
  #takenBytes = 0

  constructor(store: Pick<FsBlobStore, 'space'>) {
    this.#store = store
  }

  get leftBytes(): number {
    return Math.max(0, this.#store.space().optionalBytes - this.#takenBytes)
  }

  /** Throws MESH0503. */
  open(sizeBytes: number): ArchiveAllowance {
    let ownBytes = 0
    const growTo = (bytes: number): void => {
      if (bytes <= ownBytes) return
      if (bytes - ownBytes > this.leftBytes)
        throw new MeshError(
          'MESH0503',
          `an archive of ${formatSize(bytes)} is not kept: it would evict too much`,
        )
      this.#takenBytes += bytes - ownBytes
      ownBytes = bytes
    }
    growTo(sizeBytes)
    return { growTo, [Symbol.dispose]: () => void (this.#takenBytes -= ownBytes) }
  }
}
