/** Collects the facts for `planSpace`. The disk is measured rarely and estimated in between, so writes stay cheap. */
import type { Clock } from '../../base/clock.ts'
import type { DiskSpace } from '../../io/fs/disk-space.ts'
import type { StoreStats } from '../blob-store.ts'
import { floorOf, quotaOf, type SpaceFacts, type SpaceLimits } from './space-plan.ts'

/** Btrfs and ZFS report deleted files as free space only after their next commit, which takes up to half this time. */
const RELEASE_MS = 60_000

interface SpaceMeterDeps {
  readonly clock: Clock
  readonly measure: () => Promise<DiskSpace>
  /** Returns how much the writes in progress have written. */
  readonly measureUnfinished: () => Promise<number>
  readonly stored: () => StoreStats
  readonly needed: () => StoreStats
}

export class SpaceMeter {
  readonly limits: SpaceLimits
  readonly #deps: SpaceMeterDeps
  readonly #waiting = new Set<{ readonly sizeBytes: number }>()
  #disk: DiskSpace
  #written: StoreStats = { count: 0, bytes: 0 }
  /** Value of `#written` at the last disk measurement. */
  #measured = this.#written
  #reservedBytes = 0
  #movedBytes = 0
  /** Evicted bytes that have not yet appeared as free space. */
  #unreleased = { bytes: 0, untilMs: 0 }

  constructor(deps: SpaceMeterDeps, limits: SpaceLimits, disk: DiskSpace) {
    this.#deps = deps
    this.limits = limits
    this.#disk = disk
  }

  get disk(): DiskSpace {
    const { totalBytes, freeBytes, inodes } = this.#disk
    const leftOf = (free: number, unit: keyof StoreStats): number =>
      Math.max(0, free - this.#written[unit] + this.#measured[unit])
    return {
      totalBytes,
      freeBytes: leftOf(freeBytes, 'bytes') + this.#movedBytes,
      ...(inodes && { inodes: { total: inodes.total, free: leftOf(inodes.free, 'count') } }),
    }
  }

  get floor(): StoreStats {
    return floorOf(this.limits, this.#disk)
  }

  /** The size that the store could reach if it kept no disk space free. */
  get capacityBytes(): number {
    return Math.min(quotaOf(this.limits), this.disk.freeBytes + this.#deps.stored().bytes)
  }

  facts(buildBytes = 0): SpaceFacts {
    const { disk, limits } = this
    // Without this credit, a file system that frees space late would have one eviction follow another.
    const creditBytes =
      this.#waiting.size > 0 ? 0 : Math.min(this.#unreleased.bytes, disk.freeBytes)
    return {
      limits,
      disk: { ...disk, freeBytes: disk.freeBytes + creditBytes },
      stored: this.#deps.stored(),
      needed: this.#deps.needed(),
      reservedBytes: this.#reservedBytes,
      waitingBytes: Array.from(this.#waiting, ({ sizeBytes }) => sizeBytes),
      buildBytes,
    }
  }

  /** Measures the disk, after this many bytes were evicted since the last call. */
  async refresh(evictedBytes = 0): Promise<void> {
    const { clock, measure, measureUnfinished } = this.#deps
    const unfinishedBytes = await measureUnfinished()
    const [written, expectedBytes] = [this.#written, this.disk.freeBytes - this.#movedBytes]
    const disk = await measure()
    // A write counts by its reservation until it ends, and must not count twice.
    this.#disk = {
      ...disk,
      freeBytes: disk.freeBytes + Math.min(unfinishedBytes, this.#reservedBytes),
    }
    this.#measured = written
    const nowMs = clock.nowMs()
    const { bytes, untilMs } = this.#unreleased
    const earlierBytes = nowMs < untilMs ? bytes : 0
    const gainedBytes = Math.max(0, this.#disk.freeBytes - expectedBytes)
    this.#unreleased = {
      bytes: Math.max(0, earlierBytes + evictedBytes - gainedBytes),
      untilMs: earlierBytes > 0 ? untilMs : nowMs + RELEASE_MS,
    }
  }

  wrote(sizeBytes: number): void {
    const { count, bytes } = this.#written
    this.#written = { count: count + 1, bytes: bytes + sizeBytes }
  }

  /** Whether a write fits without an eviction. */
  fits(sizeBytes: number): boolean {
    return this.#deps.stored().bytes + this.#reservedBytes + sizeBytes <= this.capacityBytes
  }

  /** Counts a write as waiting for space until the result is disposed. */
  wait(sizeBytes: number): Disposable {
    const write = { sizeBytes }
    this.#waiting.add(write)
    return { [Symbol.dispose]: () => this.#waiting.delete(write) }
  }

  /** Counts the space of files that are about to move into the store as free, until the result is disposed. */
  move(sizeBytes: number): Disposable {
    this.#movedBytes += sizeBytes
    return { [Symbol.dispose]: () => void (this.#movedBytes -= sizeBytes) }
  }

  /** Counts the bytes as used until the result is disposed, which may happen more than once. */
  reserve(sizeBytes: number): Disposable {
    this.#reservedBytes += sizeBytes
    const held = new DisposableStack()
    held.defer(() => void (this.#reservedBytes -= sizeBytes))
    return held
  }
}
