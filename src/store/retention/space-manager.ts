/**
 * Manages the store's disk space: admits writes, triggers garbage collection, and reports when that is not enough.
 *
 * It is level-triggered: the periodic check, crossing the high-water mark, a write that does not fit and a full disk
 * all share the same collection run.
 */
import type { Logger } from 'pino'
import type { Clock, Timer } from '../../base/clock.ts'
import type { DropReason, CollectionResult, CollectionOptions, RetainedRef } from './collector.ts'
import type { BlobTotals } from './gc-plan.ts'
import { Listeners } from './listeners.ts'
import type { SpaceReservation, StoreSpaceReport, SpaceMeter } from './space.ts'

const CHECK_MS = 30_000
/** Minimum interval between checks triggered by writes. */
const CHECK_AGAIN_MS = 1_000
/** Delay before retrying a collection that freed too little. */
const AGAIN_MS = 60_000
/** After startup, only urgent garbage collections run for this long, so that leases on blobs can be restored. */
const GRACE_MS = 10 * 60_000

export interface SpaceManagerDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly meter: SpaceMeter
  readonly collect: (request: CollectionOptions, signal: AbortSignal) => Promise<CollectionResult>
  readonly drop: (
    entries: readonly RetainedRef[],
    reason: DropReason,
    signal: AbortSignal,
  ) => Promise<BlobTotals>
  /** Resolves once removed files have released their disk space. */
  readonly emptyTrash: () => Promise<void>
  /** Measures files that other components write into the store's directory. */
  readonly measure: () => Promise<void>
}

export class SpaceManager implements AsyncDisposable {
  /** Called and awaited when garbage collection has not freed enough. */
  readonly shortage = new Listeners<void>()
  /** Called and awaited when the disk is low, to remove what can be rebuilt from the store. */
  readonly lowDisk = new Listeners<void>()
  readonly #deps: SpaceManagerDeps
  readonly #options: { readonly where: string }
  readonly #lifetime = new AbortController()
  #timer: Timer | undefined
  #relieving: Promise<void> | undefined
  #collecting: Promise<unknown> = Promise.resolve()
  readonly #openedAtMs: number
  #checkedAtMs = -Infinity
  #notBeforeMs = -Infinity

  constructor(deps: SpaceManagerDeps, options: { readonly where: string }) {
    this.#deps = deps
    this.#options = options
    this.#openedAtMs = deps.clock.nowMs()
  }

  start(): void {
    this.#check()
    this.#timer = this.#deps.clock.setTimer(CHECK_MS, () => this.start())
  }

  space(): StoreSpaceReport {
    return this.#deps.meter.space()
  }

  /** Reserves space until disposed, evicting blobs if needed. Throws MESH0503 if the bytes still do not fit. */
  async reserve(sizeBytes: number): Promise<SpaceReservation> {
    await this.#deps.meter.checkPossible(sizeBytes, this.#options.where)
    const reservation = this.#deps.meter.reserve(sizeBytes)
    try {
      await this.#admit()
      return reservation
    } catch (error) {
      reservation[Symbol.dispose]()
      throw error
    }
  }

  /** Passes on a stream of unknown length, growing the reservation with each piece. */
  async *reserveEach(
    source: AsyncIterable<Uint8Array>,
    reservation: SpaceReservation,
  ): AsyncGenerator<Uint8Array> {
    for await (const bytes of source) {
      reservation.grow(bytes.byteLength)
      await this.#admit()
      yield bytes
    }
  }

  async #admit(): Promise<void> {
    const { meter } = this.#deps
    // Try twice: the first try may join a collection that started before this reservation.
    for (let tries = 0; meter.isOver(); tries++) {
      if (tries === 2) throw meter.error(this.#options.where)
      await this.#relieve(0)
    }
  }

  wrote(bytes: number): void {
    const { clock, meter } = this.#deps
    meter.wrote(bytes)
    if (clock.nowMs() - this.#checkedAtMs < CHECK_AGAIN_MS) return
    const { quotaBytes, floorBytes } = meter.pressure()
    if (quotaBytes > 0 || floorBytes > 0) this.#check()
  }

  /** Frees space after a write hit a full disk, regardless of the estimates. */
  async makeRoom(bytes: number): Promise<void> {
    await Promise.allSettled([this.#relieving])
    await this.#relieve(bytes)
  }

  /** Runs an explicitly requested collection, after any running one. */
  async collect(request: CollectionOptions): Promise<CollectionResult> {
    const report = await this.#collect(request)
    if (request.isDryRun !== true) await this.#deps.meter.decide()
    return report
  }

  async #collect(request: CollectionOptions): Promise<CollectionResult> {
    const { meter, collect, emptyTrash } = this.#deps
    const collecting = this.#collecting.then(async () => {
      const report = await collect(request, this.#lifetime.signal)
      meter.freeableBytes = Math.max(0, report.classes.idle.bytes - report.evicted.bytes)
      if (report.evicted.count > 0) {
        await emptyTrash()
        await meter.refresh()
      }
      return report
    })
    this.#collecting = Promise.allSettled([collecting])
    return collecting
  }

  /** Removes these entries after the running collection has ended. */
  async drop(entries: readonly RetainedRef[], reason: DropReason): Promise<BlobTotals> {
    const { meter, drop, emptyTrash } = this.#deps
    const dropping = this.#collecting.then(async () => {
      const dropped = await drop(entries, reason, this.#lifetime.signal)
      if (dropped.count > 0) await emptyTrash()
      return dropped
    })
    this.#collecting = Promise.allSettled([dropping])
    const dropped = await dropping
    await meter.refresh()
    await meter.decide()
    return dropped
  }

  #check(): void {
    if (this.#lifetime.signal.aborted) return
    this.#checkedAtMs = this.#deps.clock.nowMs()
    this.#relieve(0).catch((error: unknown) => {
      if (!this.#lifetime.signal.aborted) this.#deps.log.error({ err: error }, 'no space was freed')
    })
  }

  /** Frees space if needed, or joins the run in progress. */
  #relieve(neededBytes: number): Promise<void> {
    this.#relieving ??= this.#relieveOnce(neededBytes).finally(() => {
      this.#relieving = undefined
    })
    return this.#relieving
  }

  async #relieveOnce(neededBytes: number): Promise<void> {
    const { clock, meter, measure } = this.#deps
    await measure()
    await meter.refresh()
    if (meter.space().lowInodes !== undefined) await this.#tellLowDisk()
    const isUrgent = neededBytes > 0 || meter.isOver() || meter.pressure().floorBytes > 0
    if (!isUrgent && clock.nowMs() - this.#openedAtMs < GRACE_MS) {
      // Evict nothing yet, but notice space that was freed externally.
      if (meter.space().state === 'full') await meter.decide()
      return
    }
    if (clock.nowMs() >= this.#notBeforeMs) {
      const isShort = await this.#collectFor(neededBytes)
      if (isShort) this.#notBeforeMs = clock.nowMs() + AGAIN_MS
    }
    const { quotaBytes, floorBytes } = meter.pressure()
    if (quotaBytes > 0 || floorBytes > 0) await this.shortage.tell()
    await meter.decide()
  }

  async #tellLowDisk(): Promise<void> {
    await this.lowDisk.tell()
    await this.#deps.meter.refresh()
  }

  /** Evicts idle blobs, then recent ones if the disk is still low. Returns true if too little was freed. */
  async #collectFor(neededBytes: number): Promise<boolean> {
    const { meter } = this.#deps
    const { quotaBytes, floorBytes } = meter.pressure()
    const freeBytes = Math.max(quotaBytes, floorBytes, neededBytes)
    if (freeBytes === 0) return false
    const report = await this.#collect({ freeBytes, takesRecent: false })
    const neededStill = Math.min(report.shortBytes, neededBytes)
    if (meter.pressure().floorBytes > 0) await this.#tellLowDisk()
    const forDisk = Math.max(meter.pressure().floorBytes, neededStill)
    if (forDisk === 0) return report.shortBytes > 0
    const { shortBytes } = await this.#collect({ freeBytes: forDisk, takesRecent: true })
    return shortBytes > 0
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#lifetime.abort(new Error('the store is closing'))
    this.#timer?.cancel()
    await Promise.allSettled([this.#relieving, this.#collecting])
  }
}
