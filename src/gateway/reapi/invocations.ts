/**
 * The invocations of clients, such as one `bazel build`. The actions of each share one request, which is closed when the
 * client has disconnected or has gone quiet. The API has no call that ends an invocation.
 */
import type { Clock, Timer } from '../../base/clock.ts'
import { randomId, type Random } from '../../base/random.ts'
import { JobQueue, type EnclosingBuild, type QueueOptions } from '../../jobs/job-queue.ts'
import type { JobOutcome } from '../../jobs/port.ts'
import {
  REPORT_SLOWEST_MAX,
  REPORT_TEXT_MAX,
  type BuildReport,
} from '../../wire/jobs/build-report.ts'
import type { GatewayRequestApi } from '../requests.ts'
import { inProcessJobApi, ROOT_WAIT_POLICY } from './job-port.ts'
import type { ClientMetadata } from './request-metadata.ts'

/** An invocation without an unfinished action ends after this time without a call. It may be busy with local actions. */
const QUIET_MS = 30_000
/** Idle timeout of an invocation without connections. It is not zero, because recc reconnects for each action. */
export const DISCONNECTED_MS = 2_000
/** Maximum number of active invocations. Beyond it, each action gets its own request. */
export const INVOCATIONS_MAX = 1_000

interface Deps {
  readonly clock: Clock
  readonly random: Random
  readonly endpointId?: string | undefined
}

export interface ReapiConnection {
  readonly destroyed: boolean
  once(event: 'close', listener: () => void): unknown
}

export class InvocationTracker {
  readonly #deps: Deps
  readonly #active = new Map<string, Invocation>()
  /** Connections that already have a close listener, which all their invocations share. */
  readonly #watched = new WeakSet<ReapiConnection>()

  constructor(deps: Deps) {
    this.#deps = deps
  }

  /** Returns a call's invocation and resets its idle timer. Undefined if the client names none. */
  of(
    user: string,
    { invocation: title }: ClientMetadata,
    connection: ReapiConnection,
  ): Invocation | undefined {
    if (title === undefined) return undefined
    const key = `${user}\n${title}`
    let invocation = this.#active.get(key)
    if (invocation === undefined) {
      if (this.#active.size >= INVOCATIONS_MAX) return undefined
      invocation = new Invocation(this.#deps, title, () => this.#active.delete(key))
      this.#active.set(key, invocation)
    }
    if (!this.#watched.has(connection)) {
      this.#watched.add(connection)
      connection.once('close', () => {
        for (const one of this.#active.values()) one.disconnected(connection)
      })
    }
    invocation.called(connection)
    return invocation
  }

  /** Sends the statistics of an invocation now. Never rejects. */
  async flushReports(title: string): Promise<void> {
    for (const one of this.#active.values()) if (one.title === title) await one.flushReports()
  }
}

export class Invocation implements EnclosingBuild {
  readonly #deps: Deps
  readonly title: string
  readonly share: EnclosingBuild['share']
  readonly #onEnd: () => void
  /** One queue per combination of priority and `replacesCached`, which are fixed for a request. */
  readonly #queues = new Map<string, JobQueue>()
  readonly #connections = new Set<ReapiConnection>()
  readonly #report: BuildReport = {
    unit: 'action',
    counts: { localHit: 0, remoteHit: 0, remote: 0, local: 0, failed: 0 },
    misses: [],
    local: [],
    slowest: [],
    failed: [],
  }
  #actionCount = 0
  #ending: Timer | undefined
  /** After a restart of this node, the request may have jobs whose clients have yet to reconnect. */
  isResumed = false

  constructor(deps: Deps, title: string, onEnd: () => void) {
    this.#deps = deps
    this.title = title
    const { endpointId: node, random } = deps
    this.share = node === undefined ? undefined : { node, id: randomId(random, 's') }
    this.#onEnd = onEnd
  }

  called(connection: ReapiConnection): void {
    if (!connection.destroyed) this.#connections.add(connection)
    this.#endLater()
  }

  disconnected(connection: ReapiConnection): void {
    if (this.#connections.delete(connection)) this.#endLater()
  }

  mayContinue(): boolean {
    return this.isResumed || this.#connections.size > 0
  }

  /** Keeps the invocation active until the result is disposed. */
  hold(): Disposable {
    this.#actionCount += 1
    this.#endLater()
    return {
      [Symbol.dispose]: () => {
        this.#actionCount -= 1
        this.#endLater()
      },
    }
  }

  /** Returns the queue for `kind`. `id` resumes a request from before a restart of this node. */
  queueFor(
    requests: GatewayRequestApi,
    kind: Pick<QueueOptions, 'priority' | 'replacesCached'>,
    id?: string,
  ): JobQueue {
    const key = `${kind.priority} ${kind.replacesCached}`
    const queue =
      this.#queues.get(key) ??
      new JobQueue(this.#deps, inProcessJobApi(requests), {
        waitPolicy: ROOT_WAIT_POLICY,
        ...kind,
        id: id ?? randomId(this.#deps.random, 'r'),
        group: this,
      })
    this.#queues.set(key, queue)
    return queue
  }

  /** Counts a hit in this node's memory cache of results. */
  countHit(): void {
    this.#report.counts.localHit += 1
  }

  count(label: string, { cached, node, outputs, failure, attempt }: JobOutcome): void {
    const report = this.#report
    const file = label.slice(0, REPORT_TEXT_MAX).toWellFormed()
    if (failure !== undefined) {
      report.counts.failed += 1
      if (report.failed.length < REPORT_SLOWEST_MAX) report.failed.push(file)
    } else if (outputs !== undefined) report.counts[cached ? 'remoteHit' : 'remote'] += 1
    const ms = attempt?.phases.build
    if (cached || ms === undefined) return
    report.slowest = [...report.slowest, { file, ms, node }]
      .toSorted((a, b) => b.ms - a.ms)
      .slice(0, REPORT_SLOWEST_MAX)
  }

  report(): BuildReport {
    return this.#report
  }

  async flushReports(): Promise<void> {
    await Promise.all(this.#queues.values().map((queue) => queue.flushReport()))
  }

  #endLater(): void {
    this.#ending?.cancel()
    this.#ending = undefined
    if (this.#actionCount > 0) return
    this.#ending = this.#deps.clock.setTimer(
      this.mayContinue() ? QUIET_MS : DISCONNECTED_MS,
      () => {
        this.#onEnd()
        for (const queue of this.#queues.values()) void queue.close()
      },
    )
  }
}
