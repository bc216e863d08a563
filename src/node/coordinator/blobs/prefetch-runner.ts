/**
 * Executes the scheduler's prefetches, as `pull` calls, which nodes of all versions answer. Nothing is retried or reported:
 * the job fetches what has not arrived.
 */
import type { Logger } from 'pino'
import { BoundedMap } from '../../../base/bounded-map.ts'
import type { Prefetch } from '../../../scheduler/state/events.ts'
import type { CallStatus } from '../../../wire/work/work-messages.ts'
import type { CopyCommand, RemoteBlobCopier } from './blob-copier.ts'

/** Two transfers keep a link busy while one of them waits for a round trip. */
export const PULLS_PER_NODE_MAX = 2
/** Further prefetches for the node are dropped. */
export const WAITING_PER_NODE_MAX = 128
/** Each node that has got the entries passes them to this many others. */
const FAN_OUT = 3
const SOURCES_MAX = 16
const ENTRIES_MAX = 10_000
/** Beyond this many sums, the oldest starts anew. */
const SUMS_MAX = 16_384

export interface PrefetchRunnerDeps {
  readonly log: Logger
  readonly copier: Pick<RemoteBlobCopier, 'holdersOf'>
  /** Must end within a time limit. */
  readonly move: (peerId: string, call: CopyCommand, signal: AbortSignal) => Promise<CallStatus>
  readonly hasEnded: (request: string) => boolean
  readonly signal: AbortSignal
}

interface NodeQueue {
  readonly waiting: (() => Promise<void>)[]
  runningCount: number
}

export class PrefetchRunner {
  readonly #deps: PrefetchRunnerDeps
  readonly #queues = new Map<string, NodeQueue>()
  /** The bytes that each node has got for a step or an upload. */
  readonly #sums = new BoundedMap<string, number>(SUMS_MAX)
  #startedCount = 0

  constructor(deps: PrefetchRunnerDeps) {
    this.#deps = deps
  }

  /** The source sends one copy, since it may be a laptop. Another node is the first in each prefetch. */
  start(prefetch: Prefetch): void {
    const first = this.#startedCount++ % prefetch.to.length
    const order = [...prefetch.to.slice(first), ...prefetch.to.slice(0, first)]
    const sendTo = (at: number, from: readonly string[]): void => {
      const peerId = order[at]
      if (peerId === undefined) return
      const passOn = (hasArrived: boolean): void => {
        for (let next = 1; next <= FAN_OUT; next++)
          sendTo(at * FAN_OUT + next, hasArrived ? [peerId, ...from] : from)
      }
      const isQueued = this.#enqueue(peerId, async () =>
        passOn(await this.#pull(peerId, { ...prefetch, from })),
      )
      if (!isQueued) passOn(false)
    }
    sendTo(0, prefetch.from)
  }

  #enqueue(peerId: string, work: () => Promise<void>): boolean {
    const queue = this.#queues.get(peerId) ?? { waiting: [], runningCount: 0 }
    if (queue.waiting.length >= WAITING_PER_NODE_MAX) return false
    this.#queues.set(peerId, queue)
    queue.waiting.push(work)
    if (queue.runningCount < PULLS_PER_NODE_MAX) void this.#drain(peerId, queue)
    return true
  }

  async #drain(peerId: string, queue: NodeQueue): Promise<void> {
    queue.runningCount += 1
    for (let work = queue.waiting.shift(); work; work = queue.waiting.shift()) await work()
    if (--queue.runningCount === 0) this.#queues.delete(peerId)
  }

  /** Returns whether the node has the entries now. Never rejects. */
  async #pull(peerId: string, prefetch: Prefetch): Promise<boolean> {
    const { log, copier, move, hasEnded, signal } = this.#deps
    const { request } = prefetch
    if (signal.aborted || hasEnded(request)) return false
    const entries = prefetch.entries.slice(0, ENTRIES_MAX)
    const from = copier
      .holdersOf(entries, prefetch.from)
      .filter((holder) => holder.peerId !== peerId)
      .slice(0, SOURCES_MAX)
    const key = `${peerId} ${prefetch.step ?? request}`
    const optional = { earlierBytes: this.#sums.get(key) ?? 0 }
    try {
      const call = { method: 'pull', entries, from, optional } as const
      const { ok, bytes, message } = await move(peerId, call, signal)
      this.#sums.setNewest(key, (this.#sums.get(key) ?? 0) + bytes)
      log.debug({ request, peer: peerId, ok, bytes, reason: message }, 'prefetch ended')
      return ok
    } catch (error) {
      log.debug({ request, peer: peerId, err: error }, 'prefetch failed')
      return false
    }
  }
}
