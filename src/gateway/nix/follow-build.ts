/** Submits the build of a Nix client as a request, and passes on its logs. */
import type { Clock } from '../../base/clock.ts'
import { MeshError, messageOf } from '../../base/errors.ts'
import { randomId, type Random } from '../../base/random.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import {
  BLOCKING_WAIT_REASONS,
  PRIORITY_DEFAULT,
  RequestResults,
  RequestView,
  type JobView,
} from '../../wire/api/api.ts'
import { GraphJson, type Graph } from '../../wire/jobs/derivation.ts'
import { buildOutputOf } from '../../wire/logs/log-record.ts'
import { eventsOf, type GatewayRequestApi } from '../requests.ts'
import { LOOKUPS_AT_ONCE, type BuildObserver, type ServeDeps } from './session.ts'
import type { NixObjects } from './nix-objects.ts'
import { fitsOneCall, submitInPieces, withAllResults } from '../../jobs/large-graph.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import { parseApiResponse } from '../../wire/work/api-response.ts'
import type { ApiResponse } from '../../wire/work/work-messages.ts'
import type { ZodType } from 'zod'

const LOG_UNTOLD_MS = 15_000
/** A log is opened after this delay, so that short, silent builds need no log stream. */
const LOG_DELAY_MS = 250
/** Maximum number of log streams of one request. Further logs wait for their turn. */
const NIX_LOGS_AT_ONCE = 64

interface Deps extends Pick<ServeDeps, 'keep'> {
  readonly clock: Clock
  readonly random: Random
  readonly objects: NixObjects
  readonly requests: GatewayRequestApi
}

/** The request is cancelled if its client disconnects. Jobs shared with other requests continue. */
export async function followBuild(
  deps: Deps,
  ...[{ graph, takesCopy }, observer]: Parameters<ServeDeps['build']>
): Promise<RequestView> {
  const { random, objects, requests } = deps
  const { signal } = observer
  const id = randomId(random, 'r')
  if (fitsOneCall(graph)) await requests.submit(id, { graph: GraphJson.parse(graph), takesCopy })
  else
    await submitInPieces(
      {
        ...{ clock: deps.clock, random, signal },
        put: async (pieceId, piece) =>
          parsed(RequestView, await requests.submitPart(pieceId, piece)),
        cancel: () => requests.cancel(id),
      },
      id,
      { graph, takesCopy, priority: PRIORITY_DEFAULT, keepGoing: false, noWait: false },
    )
  await using logs = new JobLogs(deps, graph, observer)
  let reason = ''
  try {
    for await (const event of eventsOf(requests.events(id, signal))) {
      if (event.type === 'notice' && event.root !== undefined) observer.notice(event.text)
      if (event.type === 'job') {
        const { job } = event
        if (job.why && BLOCKING_WAIT_REASONS.has(job.why.class) && job.why.text !== reason) {
          reason = job.why.text
          observer.notice(`${job.name} waits: ${reason}: mesh why ${job.id}`)
        }
        logs.update(job)
      }
      if (event.type !== 'end') continue
      const ended = await withAllResults(event.request, async (path) =>
        parsed(RequestResults, await requests.ask(path)),
      )
      const outputs = Object.values(ended.outputs).flatMap((named) => Object.values(named))
      await mapLimited(outputs, LOOKUPS_AT_ONCE, async (output) => {
        if (output.kind === 'dir') deps.keep(await objects.built(output, signal))
      })
      await logs.finish()
      return ended
    }
  } catch (error) {
    if (signal.aborted) await requests.cancel(id)
    throw error
  }
  await requests.cancel(id)
  throw new MeshError('MESH0304', 'the client left')
}

const parsed = <T>(schema: ZodType<T>, response: ApiResponse): T =>
  parseWith(schema, parseApiResponse(response), 'response of the root')

interface FollowedJob {
  readonly job: JobView
  readonly derivation: string
  readonly ended: PromiseWithResolvers<JobView>
  readonly stop: AbortController
}

class JobLogs implements AsyncDisposable {
  readonly #deps: Deps
  readonly #observer: BuildObserver
  /** The `.drv` path of each job. Jobs that fetch from a binary cache have none. */
  readonly #derivations: ReadonlyMap<string, string | undefined>
  readonly #followed = new Map<string, FollowedJob>()
  readonly #queue: FollowedJob[] = []
  readonly #readers = new Set<Promise<void>>()

  constructor(deps: Deps, graph: Graph, observer: BuildObserver) {
    this.#deps = deps
    this.#observer = observer
    this.#derivations = new Map(graph.derivations.map(({ name, where }) => [name, where]))
  }

  update(job: JobView): void {
    const derivation = this.#derivations.get(job.name)
    // A cache hit has the log of the original build.
    if (derivation === undefined || (job.attempts.length === 0 && !job.cached)) return
    let followed = this.#followed.get(job.name)
    if (followed === undefined) {
      followed = { job, derivation, ended: Promise.withResolvers(), stop: new AbortController() }
      this.#followed.set(job.name, followed)
      this.#queue.push(followed)
      this.#readNext()
    }
    if (job.state === 'done' || job.state === 'failed') followed.ended.resolve(job)
    // A cancelled job may go on for another request, and so may its log.
    if (job.state === 'cancelled') followed.stop.abort()
  }

  #readNext(): void {
    const next = this.#readers.size < NIX_LOGS_AT_ONCE ? this.#queue.shift() : undefined
    if (next === undefined) return
    const reader: Promise<void> = this.#read(next)
      .catch((error: unknown) => {
        // The build continues without its log.
        if (!next.stop.signal.aborted)
          this.#observer.notice(`the rest of the log cannot be read: ${messageOf(error)}`)
      })
      .finally(() => {
        this.#readers.delete(reader)
        this.#readNext()
      })
    this.#readers.add(reader)
  }

  async #read({ job, derivation, ended, stop }: FollowedJob): Promise<void> {
    const { clock, requests } = this.#deps
    const signal = AbortSignal.any([stop.signal, this.#observer.signal])
    if (signal.aborted) return
    const log = await this.#observer.started(derivation, job.attempts.at(-1)?.node ?? '')
    try {
      const last = await withTimeoutFallback<JobView | undefined>(clock, ended.promise, {
        limitMs: LOG_DELAY_MS,
        late: undefined,
      })
      if (last?.logBytes === 0 || signal.aborted) return
      for await (const bytes of buildOutputOf(requests.log(job.id, signal))) await log.write(bytes)
    } finally {
      await log.end()
    }
  }

  /** Waits until all logs are passed on. */
  async finish(): Promise<void> {
    // Reading a log may stall while the root, which locates it, is unreachable.
    const late = this.#deps.clock.setTimer(LOG_UNTOLD_MS, () =>
      this.#observer.notice(
        'the build has ended, waiting for the rest of its log; see mesh status',
      ),
    )
    while (this.#readers.size > 0) await Promise.all(this.#readers)
    late.cancel()
  }

  /** Ends all logs, since a log line after the response would break the protocol. */
  async [Symbol.asyncDispose](): Promise<void> {
    if (this.#readers.size === 0) return
    for (const { stop } of this.#followed.values()) stop.abort()
    await this.finish()
  }
}
