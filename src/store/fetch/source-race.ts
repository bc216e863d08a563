/**
 * Streams one blob from multiple sources. If a source fails, the next resumes at the same offset; a slow source is
 * raced against a second until one is clearly ahead.
 */
import type { Clock, Timer } from '../../base/clock.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import { SourceError, type BlobSource } from '../blob-source.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { hedgedFetch, type WinningResponse } from './hedge.ts'
import { SlowSourceDetector } from './slow-source-detector.ts'
import { HEDGE_MS_MAX, type SourceHealth } from './source-health.ts'
import { asSourceError, type SourceQueue } from './source-queue.ts'
import type { Download } from './download.ts'
import { activityOf } from './progress.ts'

/** A racing source is dropped once it is this far behind. */
const LEAD_BYTES = 128 * 1024
/** After this many bytes the trailing source is dropped anyway, since both may share one slow link. */
const RACE_BYTES = 1024 * 1024

/** Thrown when a source fails midway and `mayMix` forbids resuming from another. */
export class TransferInterruptedError extends Error {}

interface Options {
  readonly offsetBytes?: number
  /** If false, one source must send the whole blob, so that corrupt data can be attributed. */
  readonly mayMix: boolean
  /** Ends the stream, in place of the download's signal. */
  readonly signal?: AbortSignal
  /** Collects the sources whose bytes were used, most recent last. */
  readonly senders: Set<BlobSource>
}

/** Streams a blob. Throws MESH0501, listing each source's result, if all fail; or `TransferInterruptedError` if `mayMix` is false. */
export async function* streamFromSources(
  download: Download,
  sourceQueue: SourceQueue,
  ref: BlobRef,
  options: Options,
): AsyncGenerator<Uint8Array> {
  const race = new Race(download, sourceQueue, ref, options)
  try {
    for (;;) {
      const bytes = await race.next()
      if (bytes === undefined) return
      if (bytes.byteLength > 0) yield bytes
    }
  } finally {
    race.close()
  }
}

/** A download from one source. It never starts beyond the bytes already output, so the output has no gaps. */
interface Lane {
  readonly winning: WinningResponse<Uint8Array>
  readonly iterator: AsyncIterator<Uint8Array>
  readonly beganAtBytes: number
  atBytes: number
  /** When the source last delivered bytes. */
  gaveAtMs: number
  hasProgressed: boolean
  next: Promise<Outcome>
}

type Outcome =
  | {
      readonly kind: 'begun'
      readonly winning: WinningResponse<Uint8Array> | undefined
      readonly atBytes: number
    }
  | { readonly kind: 'piece'; readonly lane: Lane; readonly bytes: Uint8Array }
  | { readonly kind: 'ended'; readonly lane: Lane; readonly error: SourceError }
  | { readonly kind: 'paused' }

class Race {
  readonly #download: Download
  readonly #clock: Clock
  readonly #health: SourceHealth
  readonly #sourceQueue: SourceQueue
  readonly #ref: BlobRef
  readonly #options: Options
  readonly #ending = new AbortController()
  readonly #signal: AbortSignal
  #lanes: Lane[] = []
  #opening: Promise<Outcome> | undefined
  /** Whether no other source is left to race. */
  #isAlone = false
  #slowDetector = new SlowSourceDetector()
  #atBytes: number

  constructor(download: Download, sourceQueue: SourceQueue, ref: BlobRef, options: Options) {
    this.#download = download
    this.#clock = download.clock
    this.#health = download.health
    this.#sourceQueue = sourceQueue
    this.#ref = ref
    this.#options = options
    this.#atBytes = options.offsetBytes ?? 0
    this.#signal = AbortSignal.any([options.signal ?? download.signal, this.#ending.signal])
  }

  close(): void {
    this.#ending.abort(new Error('no longer read'))
    for (const lane of this.#lanes) this.#leave(lane)
    // Close a source that has only just responded, or it would leak.
    void this.#opening?.then(
      (outcome) => (outcome.kind === 'begun' ? outcome.winning?.close() : undefined),
      () => undefined,
    )
  }

  /** Returns the next new bytes, possibly none; undefined at the end of the blob. */
  async next(): Promise<Uint8Array | undefined> {
    if (this.#lanes.length === 0) this.#opening ??= this.#open(this.#sourceQueue)
    const outcome = await this.#wait()
    this.#signal.throwIfAborted()
    switch (outcome.kind) {
      case 'paused':
        return EMPTY
      case 'begun':
        this.#opening = undefined
        if (outcome.winning !== undefined) this.#enter(outcome.winning, outcome.atBytes)
        else if (this.#lanes.length === 0) throw this.#sourceQueue.notAvailable(this.#ref)
        else this.#isAlone = true
        return EMPTY
      case 'piece':
        return this.#advance(outcome.lane, outcome.bytes)
      case 'ended':
        return this.#end(outcome.lane, outcome.error)
    }
  }

  #open(sourceQueue: Pick<SourceQueue, 'next' | 'note' | 'outrun'>): Promise<Outcome> {
    const atBytes = this.#atBytes
    const opening = hedgedFetch(
      this.#download,
      sourceQueue,
      (source, signal) => source.fetch(this.#ref, { offsetBytes: atBytes, signal }),
      { signal: this.#signal },
    ).then((winning): Outcome => ({ kind: 'begun', winning, atBytes }))
    opening.catch(() => undefined) // Avoid an unhandled rejection if the reader has stopped.
    return opening
  }

  #enter(winning: WinningResponse<Uint8Array>, atBytes: number): void {
    const iterator = winning.items[Symbol.asyncIterator]()
    const lane: Lane = {
      winning,
      iterator,
      beganAtBytes: atBytes,
      atBytes,
      gaveAtMs: this.#clock.nowMs(),
      hasProgressed: false,
      next: Promise.resolve({ kind: 'paused' }),
    }
    lane.next = this.#read(lane)
    this.#lanes.push(lane)
    this.#slowDetector = new SlowSourceDetector()
  }

  #read(lane: Lane): Promise<Outcome> {
    return lane.iterator.next().then(
      ({ done, value }): Outcome =>
        done === true
          ? {
              kind: 'ended',
              lane,
              error: new SourceError(
                'failed',
                `ended after ${lane.atBytes} of ${this.#ref.size} bytes`,
              ),
            }
          : { kind: 'piece', lane, bytes: value },
      (error: unknown): Outcome => ({ kind: 'ended', lane, error: asSourceError(error) }),
    )
  }

  /** Waits for the next event. If the only active source is slow, opens a second. */
  async #wait(): Promise<Outcome> {
    const waits = this.#lanes.map((lane) => lane.next)
    if (this.#opening !== undefined) waits.push(this.#opening)
    const [only] = this.#lanes
    const isTimed =
      only !== undefined && this.#opening === undefined && this.#lanes.length === 1 && this.#mayRace
    if (!isTimed) return raceWithAbort(Promise.race(waits), this.#signal)
    const startedAtMs = this.#clock.nowMs()
    let timer: Timer | undefined
    waits.push(
      new Promise((resolve) => {
        timer = this.#clock.setTimer(this.#slowDetector.restMs, () => resolve({ kind: 'paused' }))
      }),
    )
    try {
      const outcome = await raceWithAbort(Promise.race(waits), this.#signal)
      const isSlow = this.#slowDetector.isSlow({
        byteCount: outcome.kind === 'piece' ? outcome.bytes.byteLength : 0,
        waitedMs: this.#clock.nowMs() - startedAtMs,
        remainingBytes: this.#ref.size - this.#atBytes,
        bestBytesPerS: this.#sourceQueue.bestBytesPerS,
        hasUnknown: this.#sourceQueue.hasUnknown,
      })
      if (isSlow && outcome.kind !== 'ended') this.#opening = this.#open(this.#company)
      return outcome
    } finally {
      timer?.cancel()
    }
  }

  /** Candidates to race against a slow source. Excludes banned sources. */
  get #company(): Pick<SourceQueue, 'next' | 'note' | 'outrun'> {
    const sourceQueue = this.#sourceQueue
    return {
      next: (nowMs, isWanted) => sourceQueue.nextTrusted(nowMs, isWanted),
      note: (source, result, madeProgress) => sourceQueue.note(source, result, madeProgress),
      outrun: (source) => sourceQueue.outrun(source),
    }
  }

  get #mayRace(): boolean {
    return this.#options.mayMix && !this.#isAlone
  }

  #advance(lane: Lane, bytes: Uint8Array): Uint8Array {
    const usedBytes = Math.max(0, lane.atBytes + bytes.byteLength - this.#atBytes)
    lane.atBytes += bytes.byteLength
    lane.gaveAtMs = this.#clock.nowMs()
    this.#atBytes += usedBytes
    lane.next = this.#read(lane)
    lane.hasProgressed ||= activityOf(bytes.byteLength) === 'data'
    const { source } = lane.winning
    this.#download.noteBytes(source, bytes.byteLength)
    if (usedBytes > 0) {
      this.#options.senders.delete(source)
      this.#options.senders.add(source)
    }
    for (const other of this.#lanes) {
      const sharedBytes = lane.atBytes - Math.max(lane.beganAtBytes, other.beganAtBytes)
      const leadBytes = sharedBytes >= RACE_BYTES ? 0 : LEAD_BYTES
      if (lane.atBytes - other.atBytes >= leadBytes || this.#isWhole) this.#outrun(other, lane)
    }
    return bytes.subarray(bytes.byteLength - usedBytes)
  }

  get #isWhole(): boolean {
    return this.#atBytes >= this.#ref.size
  }

  #outrun(other: Lane, leader: Lane): void {
    if (other === leader) return
    this.#leave(other)
    const { source } = other.winning
    this.#sourceQueue.outrun(source)
    const nowMs = this.#clock.nowMs()
    const silentMs = nowMs - other.gaveAtMs
    const text = silentMs < HEDGE_MS_MAX ? undefined : `fell silent in a blob, for ${silentMs} ms`
    this.#health.note(source, 'slow', nowMs, text)
  }

  #leave(lane: Lane): void {
    this.#lanes = this.#lanes.filter((other) => other !== lane)
    lane.winning.close()
    void lane.iterator.return?.().catch(() => undefined) // Ignore the error, which would only report the abort.
  }

  /** Handles the end of a source's stream. If the blob is incomplete, another source resumes. */
  #end(lane: Lane, error: SourceError): Uint8Array | undefined {
    const { source } = lane.winning
    this.#leave(lane)
    if (this.#isWhole) return undefined
    const { mayMix } = this.#options
    this.#sourceQueue.note(
      source,
      error.message,
      error.reason !== 'wrong' && mayMix && lane.hasProgressed,
    )
    this.#download.noteFailure(source, error)
    if (!mayMix && this.#atBytes > 0) throw new TransferInterruptedError()
    return EMPTY
  }
}

const EMPTY = new Uint8Array()
