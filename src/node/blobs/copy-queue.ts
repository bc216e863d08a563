/** A bounded priority queue for the blob transfers that replication starts. */
import assert from 'node:assert/strict'
import { addAbortListener } from 'node:events'
import { MeshError } from '../../base/errors.ts'
import { COPY_REASONS, type CopyReason } from '../../wire/blobs/copies.ts'

export const COPIES_QUEUED_MAX = 4_096
/** While this many transfers run, only those with a reserved place start. */
export const COPIES_RUNNING_MAX = 48
/** Concurrency limit per copy reason. */
const SLOTS: Readonly<Record<CopyReason, number>> = {
  'hand-over': 8,
  request: 32,
  upload: 8,
  cache: 2,
  space: 4,
  source: 16,
  image: 2,
  pin: 1,
  output: 6,
  bucket: 4,
  log: 2,
}

/** Each reason has places of its own, so that hung transfers of other reasons cannot starve it. */
const reservedFor = (reason: CopyReason): number => (reason === 'hand-over' ? SLOTS[reason] : 1)

type Turn = PromiseWithResolvers<void>

export class CopyQueue {
  readonly #lanes = COPY_REASONS.map((reason) => ({
    reason,
    runningCount: 0,
    waiting: new Set<Turn>(),
  }))

  /** Queues a transfer. If the queue is full, the oldest transfer of the lowest priority fails with MESH0605. */
  async run<T>(reason: CopyReason, transfer: () => Promise<T>, signal: AbortSignal): Promise<T> {
    signal.throwIfAborted()
    const lane = this.#lanes[COPY_REASONS.indexOf(reason)]
    assert(lane !== undefined)
    const turn: Turn = Promise.withResolvers()
    using _ = addAbortListener(signal, () => {
      if (lane.waiting.delete(turn)) turn.reject(signal.reason)
    })
    lane.waiting.add(turn)
    this.#startNext()
    this.#dropExcess()
    await turn.promise
    try {
      return await transfer()
    } finally {
      lane.runningCount -= 1
      this.#startNext()
    }
  }

  #startNext(): void {
    let freeCount = this.#lanes.reduce((free, lane) => free - lane.runningCount, COPIES_RUNNING_MAX)
    for (const lane of this.#lanes)
      for (const turn of lane.waiting) {
        if (lane.runningCount >= (freeCount > 0 ? SLOTS[lane.reason] : reservedFor(lane.reason)))
          break
        freeCount -= 1
        lane.runningCount += 1
        lane.waiting.delete(turn)
        turn.resolve()
      }
  }

  #dropExcess(): void {
    if (this.#lanes.reduce((sum, { waiting }) => sum + waiting.size, 0) <= COPIES_QUEUED_MAX) return
    const lane = this.#lanes.findLast(({ waiting }) => waiting.size > 0)
    const [oldest] = lane?.waiting ?? []
    assert(lane !== undefined && oldest !== undefined)
    lane.waiting.delete(oldest)
    oldest.reject(new MeshError('MESH0605', `${COPIES_QUEUED_MAX} transfers are queued already`))
  }
}
