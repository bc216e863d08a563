/** A store node's calls to the root about its bucket: it reports the state, and takes batches of outputs to save. */
import type { Logger } from 'pino'
import {
  isPeerUnavailable,
  type BackgroundTask,
  type BackgroundTasks,
} from '../../base/background-tasks.ts'
import type { Clock } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { ConditionVariable } from '../../io/async/condition-variable.ts'
import type { BucketQuota } from '../../store/bucket/bucket-quota.ts'
import {
  CopyToNodeResponse,
  BucketPollResponse,
  type CopyToNodeRequest,
  type BucketPollRequest,
  type ContentRef,
} from '../../wire/blobs/bucket.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { callRoute, type AskJson } from '../../wire/routes/route-call.ts'

const REPORT_MS = 4_000
const RETRY = { firstMs: 1_000, maxMs: 2_000 }

interface RootLinkDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly tasks: BackgroundTasks
  readonly selfId: string
  readonly ask: AskJson
  readonly report: () => Pick<
    BucketPollRequest,
    'state' | 'isWell' | 'wantsBatch' | 'hasCacheIndex' | 'writtenBytes' | 'losses'
  >
  readonly quota: BucketQuota
  readonly onWork: () => void
  readonly signal: AbortSignal
}

export class BucketWorkPoller {
  batch: BucketPollResponse['batch']
  /** The images to save. Undefined while the root is unreachable, since it may have chosen another node. */
  images: BucketPollResponse['images']
  lost: BucketPollResponse['lost']
  /** Whether this node saves cache entries. Always true while the root is unreachable, since clients keep writing. */
  savesCaches = false
  /** A value that changes when the bucket loses data, as sent in the last report that the root acknowledged. */
  reportedLosses = 0
  readonly #deps: RootLinkDeps
  readonly #wakeUp: ConditionVariable
  #done: BucketPollRequest['done']

  constructor(deps: RootLinkDeps) {
    this.#deps = deps
    this.#wakeUp = new ConditionVariable(deps.clock)
  }

  /** Marks the current batch as done, to be reported to the root. */
  finish(failed: readonly Digest[]): void {
    if (this.batch !== undefined) this.#done = { batch: this.batch.id, failed: [...failed] }
    this.batch = undefined
    this.changed()
  }

  changed(): void {
    this.#wakeUp.ring()
  }

  /** Starts to report to the root and to poll for work. */
  start(): BackgroundTask {
    return this.#deps.tasks.start('bucket-report', (signal) => this.#poll(signal), {
      backoff: RETRY,
      isExpected: isPeerUnavailable,
    })
  }

  async #poll(signal: AbortSignal): Promise<number> {
    try {
      const hasWaited = await this.#turn()
      if (!hasWaited && this.#done === undefined) await this.#wakeUp.wait(REPORT_MS, signal)
      return 0
    } catch (error) {
      this.images = undefined
      this.savesCaches = true
      throw error
    }
  }

  /** Reports the bucket's state to the root and receives upload work. Returns true if the call was a long poll. */
  async #turn(): Promise<boolean> {
    const { selfId, report, onWork } = this.#deps
    const done = this.#done
    const turn: BucketPollRequest = {
      ...report(),
      node: selfId,
      ...(this.batch && { wantsBatch: false, batch: this.batch.id }),
      ...(done && { done }),
    }
    const work = await callRoute(this.#ask, 'POST /api/bucket-turn', BucketPollResponse, {
      body: turn,
    })
    if (this.#done === done) this.#done = undefined
    this.reportedLosses = turn.losses ?? 0
    this.#deps.quota.update(work.quota)
    this.images = work.images
    this.lost = work.lost
    this.savesCaches = work.savesCaches
    if (work.batch !== undefined) this.batch = work.batch
    onWork()
    return turn.wantsBatch
  }

  /** Asks the root to copy the entries to this node. Never rejects; the caller checks which entries arrived. */
  async bring(entries: readonly ContentRef[]): Promise<void> {
    const { log, selfId } = this.#deps
    const order: CopyToNodeRequest = { node: selfId, entries: [...entries] }
    try {
      for (let isDone = false; !isDone;)
        ({ isDone } = await callRoute(this.#ask, 'POST /api/bucket-bring', CopyToNodeResponse, {
          body: order,
        }))
    } catch (error) {
      log.debug({ reason: messageOf(error) }, 'outputs were not brought')
    }
  }

  readonly #ask: AskJson = (path, body) => {
    const { ask, signal } = this.#deps
    signal.throwIfAborted()
    return raceWithAbort(ask(path, body), signal)
  }
}
