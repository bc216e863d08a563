/**
 * Tracks stored and reserved bytes against the quota, and free disk space and inodes against their floors. Free space
 * is measured rarely and estimated in between, so writes stay cheap.
 *
 * The store becomes `full` when eviction cannot free enough. Hysteresis keeps that state from flapping.
 */
import { MeshError } from '../../base/errors.ts'
import { formatSize } from '../../base/units.ts'
import type { DiskSpace } from '../../io/fs/disk-space.ts'
import { Listeners } from './listeners.ts'

/** Fractions of the quota at which eviction starts and stops. */
const HIGH_WATER = 0.9
const LOW_WATER = 0.8
/** To leave the `full` state, usage must fall below this fraction of the quota. */
const QUOTA_RELIEF = 0.85
/** Multiple of the minimum free disk space that eviction aims for, and that ends the `full` state. */
const FLOOR_RELIEF = 1.1

/** Default minimum of free disk space: the larger of 5% and 10 GiB, but at most a quarter of the disk. */
const FLOOR_SHARE = 0.05
const FLOOR_BYTES = 10 * 1024 ** 3
const FLOOR_SHARE_MAX = 0.25
/** The minimum of free inodes is FLOOR_SHARE of all, but at most this. */
const FLOOR_INODES_MAX = 250_000

export interface StoreSpaceReport {
  /** When full, the node should accept no new jobs; running jobs may still store their results. */
  readonly state: 'ok' | 'full'
  readonly usedBytes: number
  /** Bytes reserved by writes in progress. */
  readonly reservedBytes: number
  readonly quotaBytes: number | undefined
  readonly freeBytes: number
  readonly floorBytes: number
  /** Evictable bytes as of the last full scan; 0 before the first. */
  readonly freeableBytes: number
  /** Present while the file system has too few free inodes. */
  readonly lowInodes?: { readonly free: number; readonly floor: number }
}

export interface SpaceLimits {
  /** Maximum total size of blobs, executable copies and partial blobs. */
  readonly quotaBytes?: number | undefined
  /** Disk space to keep free; by default the larger of 5% and 10 GiB, at most a quarter. */
  readonly floorBytes?: number | undefined
  /** Disk space to keep free, as a fraction of the disk. Overrides `floorBytes`. */
  readonly floorShare?: number | undefined
}

export interface SpaceReservation extends Disposable {
  grow(bytes: number): void
}

/** Bytes to evict in order to satisfy the quota, and the free-space floor. */
export interface BytesToEvict {
  readonly quotaBytes: number
  readonly floorBytes: number
}

export class SpaceMeter {
  readonly #measure: () => Promise<DiskSpace>
  readonly #stored: () => number
  readonly #blobCount: () => number
  readonly #limits: SpaceLimits
  readonly changes = new Listeners<StoreSpaceReport>()
  #disk: DiskSpace
  #writtenBytes = 0
  /** Value of `#writtenBytes` at the last disk measurement. */
  #measuredBytes = 0
  #reservedBytes = 0
  #state: StoreSpaceReport['state'] = 'ok'
  freeableBytes = 0

  constructor(
    deps: {
      readonly measure: () => Promise<DiskSpace>
      readonly stored: () => number
      readonly blobCount: () => number
    },
    limits: SpaceLimits & { readonly disk: DiskSpace },
  ) {
    this.#measure = deps.measure
    this.#stored = deps.stored
    this.#blobCount = deps.blobCount
    this.#limits = limits
    this.#disk = limits.disk
  }

  space(): StoreSpaceReport {
    const lowInodes = this.#lowInodes
    return {
      state: this.#state,
      usedBytes: this.#stored(),
      reservedBytes: this.#reservedBytes,
      quotaBytes: this.#limits.quotaBytes,
      freeBytes: this.#freeBytes,
      floorBytes: this.#floorBytes,
      freeableBytes: this.freeableBytes,
      ...(lowInodes && { lowInodes }),
    }
  }

  async refresh(): Promise<void> {
    const writtenBytes = this.#writtenBytes
    this.#disk = await this.#measure()
    this.#measuredBytes = writtenBytes
  }

  wrote(bytes: number): void {
    this.#writtenBytes += bytes
  }

  /** Counts bytes as used until the reservation is disposed. */
  reserve(sizeBytes: number): SpaceReservation {
    let bytes = sizeBytes
    this.#reservedBytes += bytes
    return {
      grow: (more) => {
        bytes += more
        this.#reservedBytes += more
      },
      [Symbol.dispose]: () => {
        this.#reservedBytes -= bytes
        bytes = 0
      },
    }
  }

  pressure(): BytesToEvict {
    const { quotaBytes = Infinity } = this.#limits
    const claimed = this.#stored() + this.#reservedBytes
    const left = this.#freeBytes - this.#reservedBytes
    return {
      quotaBytes:
        claimed > quotaBytes * HIGH_WATER ? Math.ceil(claimed - quotaBytes * LOW_WATER) : 0,
      floorBytes: Math.max(
        left < this.#floorBytes ? Math.ceil(this.#floorBytes * FLOOR_RELIEF - left) : 0,
        this.#bytesForInodes,
      ),
    }
  }

  /** Returns whether the reservations exceed the quota or the free disk space. */
  isOver(): boolean {
    const { quotaBytes = Infinity } = this.#limits
    return (
      this.#stored() + this.#reservedBytes > quotaBytes || this.#freeBytes < this.#reservedBytes
    )
  }

  /** Throws MESH0503 if the size would not fit even in an empty store, so that a bogus size evicts nothing. */
  async checkPossible(sizeBytes: number, where: string): Promise<void> {
    if (sizeBytes <= this.#mostBytes) return
    // Space may have been freed since the last measurement.
    await this.refresh()
    const mostBytes = this.#mostBytes
    if (sizeBytes <= mostBytes) return
    throw new MeshError(
      'MESH0503',
      `${where} can hold ${formatSize(mostBytes)}, not the ${formatSize(sizeBytes)} that are to be written`,
      { where, hints: ['raise the quota, free disk space, or use a larger disk'] },
    )
  }

  /** Builds a MESH0503 error with the current usage. */
  error(where: string): MeshError {
    const { usedBytes, reservedBytes, quotaBytes, freeBytes, freeableBytes } = this.space()
    const quota = quotaBytes === undefined ? '' : ` of its quota of ${formatSize(quotaBytes)}`
    return new MeshError(
      'MESH0503',
      `${where} has ${formatSize(freeBytes)} free and holds ${formatSize(usedBytes)}${quota}; ${formatSize(reservedBytes)} are being written, ${formatSize(freeableBytes)} can be freed`,
      {
        where,
        hints: [
          'free disk space or raise the quota; what is pinned or needed by jobs is not removed',
        ],
      },
    )
  }

  /** Updates the state to `ok` or `full`. Call after eviction has been tried. */
  async decide(): Promise<void> {
    const { quotaBytes = Infinity } = this.#limits
    const isFull = this.#state === 'full'
    const claimed = this.#stored() + this.#reservedBytes
    const left = this.#freeBytes - this.#reservedBytes
    const state =
      claimed > quotaBytes * (isFull ? QUOTA_RELIEF : HIGH_WATER) ||
      left < this.#floorBytes * (isFull ? FLOOR_RELIEF : 1) ||
      this.#lowInodes !== undefined
        ? 'full'
        : 'ok'
    if (state === this.#state) return
    this.#state = state
    await this.changes.tell(this.space())
  }

  /** An operator who keeps no space free keeps no inodes free either. */
  get #lowInodes(): StoreSpaceReport['lowInodes'] {
    if (this.#disk.inodes === undefined || this.#floorBytes === 0) return undefined
    const { total, free } = this.#disk.inodes
    const floor = Math.floor(Math.min(total * FLOOR_SHARE, FLOOR_INODES_MAX))
    return free < floor * (this.#state === 'full' ? FLOOR_RELIEF : 1) ? { free, floor } : undefined
  }

  /** The size of as many average blobs as inodes are lacking. */
  get #bytesForInodes(): number {
    const { free = 0, floor = 0 } = this.#lowInodes ?? {}
    const count = Math.ceil(floor * FLOOR_RELIEF - free)
    return Math.ceil((count * this.#stored()) / Math.max(1, this.#blobCount()))
  }

  get #mostBytes(): number {
    return Math.min(this.#limits.quotaBytes ?? Infinity, this.#freeBytes + this.#stored())
  }

  get #freeBytes(): number {
    return Math.max(0, this.#disk.freeBytes - (this.#writtenBytes - this.#measuredBytes))
  }

  get #floorBytes(): number {
    const { totalBytes } = this.#disk
    const { floorBytes, floorShare } = this.#limits
    if (floorShare !== undefined) return Math.floor(totalBytes * floorShare)
    return (
      floorBytes ??
      Math.floor(
        Math.min(Math.max(totalBytes * FLOOR_SHARE, FLOOR_BYTES), totalBytes * FLOOR_SHARE_MAX),
      )
    )
  }
}
