/**
 * Makes all copies of blobs that this node is responsible for (docs/blob-path.md). A goal compares the copies that should exist with
 * those that do, and asks for the difference. The replicator decides when goals run, and owns the queue, the time limits,
 * the retries and the counts.
 */
import type { Logger } from 'pino'
import type { BackgroundTasks } from '../../base/background-tasks.ts'
import { deadline, sleep, type Clock, type Timer } from '../../base/clock.ts'
import { copyRetryMs } from '../../base/copy-retry.ts'
import { MeshError, messageOf } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { truncateText } from '../../base/truncate-text.ts'
import { ConditionVariable } from '../../io/async/condition-variable.ts'
import {
  COPY_PROBLEM_CHARS_MAX,
  COPY_REASONS,
  sumReplicationStatus,
  type ReplicationStatus,
  type CopyReason,
} from '../../wire/blobs/copies.ts'
import type { Entry } from '../../wire/core/tree.ts'
import { CopyBacklog } from './copy-backlog.ts'
import {
  countMissingCopies,
  sumMissingCopies,
  type ReplicationGoal,
  type MissingCopies,
  type ReplicationGoalHandle,
} from './copy-goal.ts'
import { CopyQueue } from './copy-queue.ts'
import { failedCopiesOf, type FailedCopy, type CopyBlobsFunction } from './copy-routes.ts'
import { transferTimeoutMs } from './transfer-limit.ts'

const COPY_BATCH_MAX = 1_000
/** Timeout of a transfer. A retry reuses the blobs that have arrived. */
const COPY_MS = 600_000
/** Longer timeout for directories, whose total size is not known in advance. */
const COPY_TREE_MS = 1_800_000
/** Debounce delay for node changes, since hundreds of nodes often connect at once. */
const NODES_MS = 200
const ROUND_MS = 3600_000

export interface CopyRequest {
  readonly reason: CopyReason
  readonly entries: readonly Entry[]
  /** How to copy the entries. By default they are uploaded from this node to another store node. */
  readonly route?: CopyBlobsFunction
}

/** Replication statistics, counted in files and directories. */
export interface CopyCounts {
  queued: number
  copied: number
  failed: number
}

interface ReplicatorDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly tasks: BackgroundTasks
  readonly toStore: CopyBlobsFunction
}

export class Replicator implements Disposable {
  readonly #deps: ReplicatorDeps
  readonly #name: string
  readonly #queue = new CopyQueue()
  readonly #counts = new Map<CopyReason, CopyCounts>()
  readonly #goals = new Map<ReplicationGoal, ReplicationGoalHandle>()
  readonly #backlogs = new Map<CopyReason, readonly [CopyBacklog, ReplicationGoalHandle]>()
  /** Failed copies that are waiting for their next retry. */
  readonly #retrying = new Set<readonly [CopyReason, MissingCopies]>()
  readonly #nodesChanged: ConditionVariable
  #changeCount = 0
  #changeTimer: Timer | undefined
  readonly #lifetime = new AbortController()

  constructor(deps: ReplicatorDeps, name: string) {
    this.#deps = deps
    this.#name = name
    this.#nodesChanged = new ConditionVariable(deps.clock)
  }

  /** Tries once to copy the entries, and returns those that failed. Never rejects. */
  async copy(want: CopyRequest, signal: AbortSignal): Promise<FailedCopy[]> {
    const { reason, entries, route = this.#deps.toStore } = want
    const counts = this.#counts.getOrInsertComputed(reason, () => ({
      queued: 0,
      copied: 0,
      failed: 0,
    }))
    counts.queued += entries.length
    const both = AbortSignal.any([signal, this.#lifetime.signal])
    const missing: FailedCopy[] = []
    for (let at = 0; at < entries.length; at += COPY_BATCH_MAX) {
      const batch = entries.slice(at, at + COPY_BATCH_MAX)
      const failed = await this.#queue
        .run(reason, () => this.#transfer(route, batch, both), both)
        .catch((error: unknown) => failedCopiesOf(batch, { problem: messageOf(error) }))
      counts.queued -= batch.length
      counts.copied += batch.length - failed.length
      counts.failed += failed.filter(({ cause }) => cause !== 'no store').length
      missing.push(...failed)
    }
    if (missing[0] !== undefined)
      this.#deps.log.debug(
        { reason, count: missing.length, problem: missing[0].problem },
        'blobs were not copied',
      )
    return missing
  }

  async #transfer(
    route: CopyBlobsFunction,
    entries: readonly Entry[],
    signal: AbortSignal,
  ): ReturnType<CopyBlobsFunction> {
    const hasTree = entries.some(({ kind }) => kind === 'dir')
    const limitMs = transferTimeoutMs(hasTree ? COPY_TREE_MS : COPY_MS, entries)
    const late = (): Error =>
      new MeshError('MESH0505', `not copied within ${Math.floor(limitMs / 60_000)} min`)
    using limit = deadline(this.#deps.clock, limitMs, late, signal)
    return await raceWithAbort(route(entries, limit.signal), limit.signal)
  }

  /** Like `copy`, but retries until the signal aborts. Entries that this node would upload and lacks are not retried. */
  async ensure(want: CopyRequest, signal: AbortSignal): Promise<FailedCopy[]> {
    const both = AbortSignal.any([signal, this.#lifetime.signal])
    let absent: FailedCopy[] = []
    for (let { entries } = want, failureCount = 1; ; failureCount++) {
      const changeCount = this.#changeCount
      const missing = await this.copy({ ...want, entries }, signal)
      absent = absent.concat(missing.filter(({ cause }) => cause === 'missing here'))
      const failed = missing.filter(({ cause }) => cause !== 'missing here')
      if (failed.length === 0) return absent
      const retry = [want.reason, countMissingCopies(failed)] as const
      this.#retrying.add(retry)
      const hasChanged = (): boolean => this.#changeCount !== changeCount
      if (await this.#nodesChanged.until(hasChanged, copyRetryMs(failureCount), both))
        failureCount = 0
      this.#retrying.delete(retry)
      if (both.aborted) return [...absent, ...failed]
      entries = failed.map(({ entry }) => entry)
    }
  }

  /** Uploads the entries to another store node in the background, if the mesh has one. */
  add(reason: CopyReason, entries: readonly Entry[]): void {
    const [backlog, watched] = this.#backlogs.get(reason) ?? this.#openBacklog(reason)
    if (backlog.add(entries)) watched.wake()
  }

  #openBacklog(reason: CopyReason): readonly [CopyBacklog, ReplicationGoalHandle] {
    const backlog = new CopyBacklog(reason, (entries, signal) =>
      this.copy({ reason, entries }, signal),
    )
    const opened = [backlog, this.watch(backlog)] as const
    this.#backlogs.set(reason, opened)
    return opened
  }

  /** Calls `goal.repair` now, and again on `wake`, on node changes, after a failure, and periodically. */
  watch(goal: ReplicationGoal): ReplicationGoalHandle {
    const { clock, tasks } = this.#deps
    let incompleteCount = 0
    let isGathering = false
    const run = async (ended: AbortSignal): Promise<number> => {
      isGathering = true
      if (goal.gatherMs !== undefined) await sleep(clock, goal.gatherMs, ended)
      isGathering = false
      // Copies that are still missing are no failure of the task: `state` reports them.
      incompleteCount = (await goal.repair(ended)) ? 0 : incompleteCount + 1
      const retryMs = incompleteCount === 0 ? Infinity : copyRetryMs(incompleteCount)
      return Math.min(retryMs, goal.roundMs ?? ROUND_MS)
    }
    const task = tasks.start(`${goal.reason}-copies`, run)
    if (this.#lifetime.signal.aborted) task.stop()
    const watched: ReplicationGoalHandle = {
      // Deferred, so that the goal does not run inside the change that wakes it.
      wake: () =>
        queueMicrotask(() => {
          incompleteCount = 0
          if (!isGathering) task.retryNow()
        }),
      [Symbol.asyncDispose]: async () => {
        this.#goals.delete(goal)
        await task[Symbol.asyncDispose]()
      },
    }
    this.#goals.set(goal, watched)
    return watched
  }

  /** To be called when a node has connected or left: copies may be lost, and failed ones may succeed now. */
  nodesChanged(): void {
    if (this.#lifetime.signal.aborted) return
    this.#changeTimer ??= this.#deps.clock.setTimer(NODES_MS, () => {
      this.#changeTimer = undefined
      this.#changeCount += 1
      this.#nodesChanged.ring()
      for (const watched of this.#goals.values()) watched.wake()
    })
  }

  /** A counter that increases when nodes connect or leave. */
  get changeCount(): number {
    return this.#changeCount
  }

  get counts(): ReadonlyMap<CopyReason, Readonly<CopyCounts>> {
    return this.#counts
  }

  /** Returns the replication status, summed over the given copy reasons. */
  state(reasons: readonly CopyReason[] = COPY_REASONS): ReplicationStatus {
    const ofGoals = this.#goals.keys().map((goal) => [goal.reason, goal.shortfall()] as const)
    const byReason = Map.groupBy([...ofGoals, ...this.#retrying], ([reason]) => reason)
    return sumReplicationStatus(
      reasons.map((reason) => {
        const {
          waiting,
          unavailable = 0,
          problem,
        } = sumMissingCopies((byReason.get(reason) ?? []).map(([, shortfall]) => shortfall))
        return {
          // `waiting` already includes queued entries, so take the maximum instead of the sum.
          waiting: Math.max(waiting, this.#counts.get(reason)?.queued ?? 0),
          unavailable,
          problems: problem === undefined ? [] : [this.#describe(reason, problem)],
        }
      }),
    )
  }

  #describe(reason: CopyReason, problem: string): string {
    return truncateText(
      `${this.#name} (${reason}): ${problem}`,
      COPY_PROBLEM_CHARS_MAX - 1,
    ).toWellFormed()
  }

  [Symbol.dispose](): void {
    this.#changeTimer?.cancel()
    for (const watched of this.#goals.values()) void watched[Symbol.asyncDispose]()
    this.#lifetime.abort(new MeshError('MESH0108', 'the node is stopping'))
  }
}
