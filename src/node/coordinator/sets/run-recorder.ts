/** Remembers which requests belong to a set, and records each of them as a run when it ends. */
import type { BackgroundTasks } from '../../../base/background-tasks.ts'
import { hasCode, MeshError } from '../../../base/errors.ts'
import { formatSize } from '../../../base/units.ts'
import { SerialQueue } from '../../../io/async/serial-queue.ts'
import { isoTimestamp } from '../../../scheduler/explain/cpu-override-view.ts'
import { requestState } from '../../../scheduler/explain/request-view.ts'
import { memberOfUser } from '../../../scheduler/state/admission-limits.ts'
import type { Request } from '../../../scheduler/state/model.ts'
import { submittedAtWallOf } from '../../../views/sets.ts'
import type { Comparison, RunSummary } from '../../../wire/api/sets.ts'
import type { Submitter } from '../../trust/denied.ts'
import type { SchedulerDriver } from '../driver/driver.ts'
import { bucketOf, type BucketHistory, type Chunk, type Row } from './bucket-history.ts'
import {
  leftOutPackageOf,
  packagesOf,
  type Build,
  type RequestPackage,
} from './request-packages.ts'
import { RunComparison } from './run-comparison.ts'
import { BUCKETS, type Link, type SetHead, type SetStore } from './set-store.ts'

const MEMBER_SETS_MAX = 100
const ALL_SETS_BYTES_MAX = 512 * 1024 * 1024
const MEMBER_SETS_BYTES_MAX = 256 * 1024 * 1024
/** Beyond this number, the oldest request that could not be recorded is given up. */
const UNRECORDED_MAX = 1_000
/** The announced requests of one member that are not submitted yet. */
const UNSUBMITTED_MAX = 1_000
/** A client may evaluate and upload for this long before it submits the request that it has announced. */
const UNSUBMITTED_MS = 24 * 3_600_000

interface Deps {
  readonly tasks: BackgroundTasks
  readonly driver: SchedulerDriver
  readonly store: SetStore
  /** Returns the builds, with what is known about those that had made the store paths which a step only collects. */
  readonly withOrigins: (packages: readonly RequestPackage[], by: Submitter) => Promise<Build[]>
}

const isOver = ({ state, endedAtWall }: Request): boolean =>
  state !== 'active' && endedAtWall !== undefined

/** Returns the runs of this request, and of those that were submitted after it. A link has the root's clock. */
export const runsSince = (
  { runs }: SetHead,
  { wire }: Request,
  link: Link | undefined,
): RunSummary[] =>
  runs.filter(
    (run) =>
      run.request === wire.id ||
      submittedAtWallOf(run) > Math.max(wire.submittedAtWall, link?.atWall ?? 0),
  )

export class RunRecorder {
  readonly #deps: Deps
  /** All changes of all sets. */
  readonly #queue = new SerialQueue()
  #links = new Map<string, Link>()
  #loading: Promise<unknown> | undefined
  /** The requests that have ended and are not recorded yet, the oldest first. */
  readonly #unrecorded = new Set<Request>()

  constructor(deps: Deps) {
    this.#deps = deps
  }

  /** Reads the links, and records the requests that had ended when the root stopped. */
  async start(): Promise<void> {
    this.#loading = this.#queue.run(async () => (this.#links = await this.#deps.store.links()))
    await this.#loading
    for (const request of this.#deps.driver.scheduler.state.finished) this.ended(request)
  }

  /** Call when the end of a request is durable. */
  ended(request: Request): void {
    if (!this.#links.has(request.wire.id)) return
    this.#unrecorded.add(request)
    for (const oldest of this.#unrecorded
      .values()
      .take(Math.max(0, this.#unrecorded.size - UNRECORDED_MAX)))
      this.#unrecorded.delete(oldest)
    this.#deps.tasks.run('recording of sets', async () => {
      const errors: unknown[] = []
      for (const one of [...this.#unrecorded]) {
        this.#unrecorded.delete(one)
        await this.runOf(one).catch((error: unknown) => {
          // A run that is too large stays so.
          if (!hasCode(error, 'MESH0211')) this.#unrecorded.add(one)
          errors.push(error)
        })
      }
      if (errors.length > 0) throw errors[0]
    })
  }

  async linkOf({ wire: { id, user, holder } }: Request): Promise<Link | undefined> {
    await this.#loading
    const link = this.#links.get(id)
    return link?.by.user === user && link.by.holder === holder ? link : undefined
  }

  /** `check` gets the set's head, and may throw. A new set belongs to `by`. Throws MESH0211 and MESH0604. */
  link(id: string, link: Link, check: (head: SetHead | undefined) => void): Promise<void> {
    const { store, driver } = this.#deps
    return this.#queue.run(async () => {
      const head = await store.head(link.set)
      check(head)
      const { requests } = driver.scheduler.state
      const known = this.#links.get(id)
      const isRepeated = known?.set === link.set && known.by.user === link.by.user
      if (isRepeated && (link.leftOut === undefined || requests.has(id))) return
      if ((known !== undefined && !isRepeated) || requests.has(id))
        throw new MeshError('MESH0604', `the request ${id} exists already`)
      if (!link.isBaseline) await this.#checkRoom(link.by, { isNew: head === undefined })
      if (head === undefined)
        await store.writeHead(link.set, { owner: link.by, sizeBytes: 0, runs: [] })
      const changes = new Map<string, Link | null>(this.#staleLinks(link).map((one) => [one, null]))
      await store.writeLinks(changes.set(id, link))
      for (const one of changes.keys()) this.#links.delete(one)
      this.#links.set(id, link)
    })
  }

  #staleLinks({ by, atWall }: Link): string[] {
    const { requests } = this.#deps.driver.scheduler.state
    const unused = [...this.#links].filter(([id]) => !requests.has(id))
    const own = unused
      .filter(([, link]) => memberOfUser(link.by.user) === memberOfUser(by.user))
      .toSorted(([, a], [, b]) => b.atWall - a.atWall)
    const old = unused.filter(([, link]) => atWall - link.atWall > UNSUBMITTED_MS)
    return [...old, ...own.slice(UNSUBMITTED_MAX)].map(([id]) => id)
  }

  async #checkRoom({ user }: Submitter, { isNew }: { readonly isNew: boolean }): Promise<void> {
    const heads = [...(await this.#deps.store.heads()).values()]
    const member = memberOfUser(user)
    const hints = ['remove a set: mesh sets rm NAME']
    const own = heads.filter(({ owner }) => memberOfUser(owner.user) === member)
    if (isNew && own.length >= MEMBER_SETS_MAX)
      throw new MeshError('MESH0211', `${member} has ${own.length} sets, which is the limit`, {
        hints,
      })
    for (const [whose, some, bytesMax] of [
      [`the sets of ${member}`, own, MEMBER_SETS_BYTES_MAX],
      ['all sets', heads, ALL_SETS_BYTES_MAX],
    ] as const) {
      const sizeBytes = some.reduce((sum, head) => sum + head.sizeBytes, 0)
      if (sizeBytes > bytesMax)
        throw new MeshError(
          'MESH0211',
          `${whose} have ${formatSize(sizeBytes)}, and the limit is ${formatSize(bytesMax)}`,
          { hints },
        )
    }
  }

  remove(set: string): Promise<void> {
    return this.#queue.run(async () => {
      const ids = [...this.#links].flatMap(([id, link]) => (link.set === set ? id : []))
      await this.#deps.store.writeLinks(new Map(ids.map((id) => [id, null])))
      for (const id of ids) this.#links.delete(id)
      await this.#deps.store.remove(set)
    })
  }

  packagesOf(request: Request, link: Link | undefined): RequestPackage[] {
    const { scheduler } = this.#deps.driver
    const packages = packagesOf(request, (peerId) => scheduler.recordOf(peerId)?.name)
    return link?.leftOut ? [...packages, leftOutPackageOf(link.leftOut)] : packages
  }

  /** A cancelled request has no say about any package. */
  #judged(request: Request, link: Link | undefined): Map<number, RequestPackage[]> {
    const packages = request.state === 'cancelled' ? [] : this.packagesOf(request, link)
    return Map.groupBy(packages, ({ build }) => bucketOf(build.name))
  }

  /** Compares a finished request with the set's last state. */
  async compare(request: Request, set: string, head: SetHead): Promise<RunComparison['result']> {
    const comparison = new RunComparison()
    for (const [bucket, packages] of this.#judged(request, await this.linkOf(request)))
      comparison.add(packages, await this.#deps.store.bucket(set, head, bucket))
    return comparison.result
  }

  /** Returns the run of a finished request, which it records if need be. A retry that changes an outcome is a run of its own. */
  async runOf(request: Request): Promise<Pick<Comparison, 'set' | 'run'> | undefined> {
    if (!isOver(request)) return undefined
    const { id, user, submittedAtWall } = request.wire
    const { endedAtWall = submittedAtWall } = request
    const ended = {
      request: id,
      user,
      state: requestState(request),
      endedAt: isoTimestamp(endedAtWall),
      wallMs: Math.max(0, endedAtWall - submittedAtWall),
    }
    const link = await this.linkOf(request)
    if (link === undefined || link.isBaseline) return undefined
    const { set } = link
    return this.#queue.run(async () => {
      const head = await this.#deps.store.head(set)
      const known = head?.runs.findLast(
        (one) => one.request === id && one.endedAt === ended.endedAt,
      )
      if (known !== undefined) return { set, run: known.run }
      const isForgotten =
        head?.runs[0] !== undefined && head.runs[0].run > 1 && ended.endedAt < head.runs[0].endedAt
      // A retry may have begun meanwhile.
      if (
        head === undefined ||
        isForgotten ||
        !isOver(request) ||
        request.endedAtWall !== endedAtWall
      )
        return undefined
      return { set, run: await this.#record(link, head, request, ended) }
    })
  }

  /** Returns the number of the request's last run. A package that a newer request has judged stays as it is. */
  async #record(
    link: Link,
    head: SetHead,
    request: Request,
    ended: Omit<RunSummary, 'run' | 'counts'>,
  ): Promise<number> {
    const { store } = this.#deps
    const { set, by } = link
    const run = (head.runs.at(-1)?.run ?? 0) + 1
    const packages = this.#judged(request, link)
    const { own = [], newer = [] } = Object.groupBy(runsSince(head, request, link), (one) =>
      one.request === ended.request ? 'own' : 'newer',
    )
    const comparison = new RunComparison()
    const chunks: (Chunk | undefined)[] = []
    for (const bucket of BUCKETS) {
      const history = await store.bucket(set, head, bucket)
      const judged = history.judgedIn(newer.map((one) => one.run))
      const open = (packages.get(bucket) ?? []).filter(({ build }) => !judged.has(build.name))
      chunks.push(await this.#chunkOf(comparison.add(open, history), history, { run, by }))
    }
    const earlier = own.at(-1)
    const { renewed, result } = comparison
    // The run of a cancelled request has no packages.
    const isResumed = earlier?.state === 'cancelled' && result.counts.total > 0
    if (earlier !== undefined && !isResumed && !comparison.hasNewOutcome) return earlier.run
    const marked = (row: Row): Row => (renewed.has(row.name) ? { ...row, isNew: true } : row)
    await store.addRun(set, head, {
      summary: { run, ...ended, counts: result.counts },
      changes: result.changes,
      chunks: chunks.map((chunk) => chunk && { ...chunk, rows: chunk.rows.map(marked) }),
    })
    return run
  }

  async #chunkOf(
    packages: readonly RequestPackage[],
    history: BucketHistory,
    { run, by }: { readonly run: number; readonly by: Submitter },
  ): Promise<Chunk | undefined> {
    const changed = packages.filter(({ build }) => history.isChanged(build))
    const builds = await this.#deps.withOrigins(changed, by)
    return history.chunkFor(
      packages.map(({ build }) => build.name),
      builds.map((build) => ({ ...build, run })),
    )
  }
}
