/** Answers the API's calls about sets. A set's readers are those of its owner's logs. */
import type { Clock } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import { spellingSuggestions } from '../../../base/spelling-suggestions.ts'
import { isoTimestamp } from '../../../scheduler/explain/cpu-override-view.ts'
import type { Request } from '../../../scheduler/state/model.ts'
import {
  SetName,
  setLogId,
  type Comparison,
  type LinkRequest,
  type PackageHistory,
  type PackagePage,
  type PackageRow,
  type RunPackagesQuery,
  type RunSummary,
  type RunView,
  type SetView,
} from '../../../wire/api/sets.ts'
import { parseWith } from '../../../wire/codec/cbor.ts'
import { firstCurrentRunOf, wholeRunsOf } from '../../../views/sets.ts'
import type { LogLocation } from '../../../wire/logs/log-messages.ts'
import { hasPermission } from '../../../wire/trust/roles.ts'
import type { Principal } from '../../trust/caller-authenticator.ts'
import { isSubmitter, permissionDeniedError, type Submitter } from '../../trust/denied.ts'
import { bucketOf, BUCKET_COUNT, verdictsOf, type Row } from './bucket-history.ts'
import type { Build } from './request-packages.ts'
import { runsSince, type RunRecorder } from './run-recorder.ts'
import type { SetHead, SetStore } from './set-store.ts'

const LISTED_RUNS_MAX = 30
const PAGE_ROWS = 5_000
/** Bounds the time of a page that has few matches. */
const PAGE_BUCKETS = 8
const PAGE_TAIL_CHARS = 2 * 1024 * 1024

export interface SetsApiDeps {
  readonly clock: Clock
  readonly store: SetStore
  readonly recorder: RunRecorder
  readonly isRoot: boolean
  readonly mayRead: (principal: Principal, submitter: Submitter) => boolean
}

function rowOf(build: Build, run: number | null, log: string | null): PackageRow {
  const { name, version, outcome, atWall, failure, blockedBy } = build
  return {
    name,
    version: version ?? null,
    outcome,
    run,
    cached: build.cached === true,
    ...(build.isIncomplete && { isIncomplete: true }),
    at: atWall === undefined ? null : isoTimestamp(atWall),
    durationMs: build.durationMs === undefined ? null : Math.round(build.durationMs),
    worker: build.worker ?? null,
    job: build.job ?? null,
    log: (build.log ?? build.attempt) === undefined ? null : log,
    ...(failure && { failure }),
    blocks: build.blocks ?? 0,
    ...(blockedBy !== undefined && { blockedBy }),
  }
}

const storedRowOf = (set: string, row: Row): PackageRow =>
  rowOf(row, row.run, setLogId(set, row.run, row.name))

const viewOf = (name: string, { owner, sizeBytes, current, runs }: SetHead): SetView => ({
  name,
  owner: owner.user,
  sizeBytes,
  ...(current && { current }),
  runs,
})

function checkOwner(set: string, { owner }: SetHead, principal: Principal): void {
  if (hasPermission(principal.roles, 'steerOthers') || isSubmitter(owner, principal)) return
  throw new MeshError(
    'MESH0603',
    `the set ${set} belongs to ${owner.user}, not to ${principal.user}`,
    {
      hints: [`to compare with it, use --baseline ${set}`, 'or choose another name'],
    },
  )
}

function checkEnded({ state, wire }: Request): void {
  if (state === 'active')
    throw new MeshError('MESH0604', `${wire.id} has not ended`, { hints: [`mesh wait ${wire.id}`] })
}

export class SetsApi {
  readonly #deps: SetsApiDeps

  constructor(deps: SetsApiDeps) {
    this.#deps = deps
  }

  get #store(): SetStore {
    if (this.#deps.isRoot) return this.#deps.store
    throw new MeshError('MESH0120', 'only the root has the sets, and it cannot be reached')
  }

  #checkReader({ owner }: SetHead, principal: Principal): void {
    if (!this.#deps.mayRead(principal, owner))
      throw permissionDeniedError(principal, 'readOthers', owner.user)
  }

  /** Throws MESH0601 and MESH0603. */
  async #open(set: string, principal: Principal): Promise<SetHead> {
    const head = await this.#store.head(parseWith(SetName, set, 'name'))
    if (head === undefined) {
      const names = (await this.list(principal)).map(({ name }) => name)
      const near = spellingSuggestions(set, names)
      throw new MeshError('MESH0601', `there is no set ${set}`, {
        hints: [near.length > 0 ? `did you mean ${near.join(' or ')}?` : 'list them: mesh sets'],
      })
    }
    this.#checkReader(head, principal)
    return head
  }

  #runIn(set: string, { runs }: SetHead, run: number | undefined): RunSummary {
    const found = run === undefined ? runs.at(-1) : runs.find((one) => one.run === run)
    if (found !== undefined) return found
    const has = runs.length === 0 ? 'no run yet' : `the runs ${runs[0]?.run} to ${runs.at(-1)?.run}`
    throw new MeshError('MESH0601', `the set ${set} has ${has}`, {
      hints: [`record one: mesh submit --set ${set}`],
    })
  }

  async list(principal: Principal): Promise<SetView[]> {
    return [...(await this.#store.heads())]
      .filter(([, { owner }]) => this.#deps.mayRead(principal, owner))
      .map(([name, head]) => viewOf(name, { ...head, runs: head.runs.slice(-LISTED_RUNS_MAX) }))
  }

  async view(set: string, principal: Principal): Promise<SetView> {
    return viewOf(set, await this.#open(set, principal))
  }

  async run(set: string, run: number | undefined, principal: Principal): Promise<RunView> {
    const head = await this.#open(set, principal)
    const summary = this.#runIn(set, head, run)
    const changes = await this.#store.changes(set, summary.run)
    if (changes === undefined) throw new MeshError('MESH0601', `the set ${set} was just removed`)
    return { set, ...summary, isPartial: !wholeRunsOf(head.runs).includes(summary), changes }
  }

  async packages(set: string, query: RunPackagesQuery, principal: Principal): Promise<PackagePage> {
    const head = await this.#open(set, principal)
    const { run } = this.#runIn(set, head, query.run)
    const since = query.run ?? firstCurrentRunOf(head.runs) ?? run
    const packages: PackageRow[] = []
    const end = Math.min(BUCKET_COUNT, query.from + PAGE_BUCKETS)
    let next = query.from
    for (; next < end && packages.length < PAGE_ROWS; next += 1)
      for (const row of (await this.#store.bucket(set, head, next)).rowsAt(run, since))
        if (row.outcome === (query.outcome ?? row.outcome)) packages.push(storedRowOf(set, row))
    return { packages, ...(next < BUCKET_COUNT && { next }) }
  }

  async #rowsOf(set: string, name: string, principal: Principal): Promise<readonly Row[]> {
    const head = await this.#open(set, principal)
    const rows = (await this.#store.bucket(set, head, bucketOf(name))).rowsOf(name)
    if (rows.length > 0) return rows
    throw new MeshError('MESH0601', `the set ${set} has no package ${JSON.stringify(name)}`, {
      hints: [`list its packages: mesh sets packages ${set}`],
    })
  }

  async history(set: string, name: string, principal: Principal): Promise<PackageHistory> {
    const rows = await this.#rowsOf(set, name, principal)
    const { lastSuccess, firstFailure } = verdictsOf(rows)
    return {
      set,
      name,
      builds: rows.toReversed().map((row) => storedRowOf(set, row)),
      lastSuccess: lastSuccess ? storedRowOf(set, lastSuccess) : null,
      firstFailure: firstFailure ? storedRowOf(set, firstFailure) : null,
    }
  }

  /** `mint` returns the ticket for the log of an attempt. */
  async locateLog(
    { set, run, name }: { readonly set: string; readonly run: number; readonly name: string },
    principal: Principal,
    mint: (attempt: string) => string,
  ): Promise<LogLocation> {
    const row = (await this.#rowsOf(set, name, principal)).findLast((one) => one.run <= run)
    const { attempt = '', peerId = '', log: blob, worker } = row ?? {}
    if (attempt === '' && blob === undefined)
      throw new MeshError('MESH0601', `${name} has no log in the run ${run} of ${set}`, {
        hints: [`see its builds: mesh sets history ${set} ${name}`],
      })
    const place = attempt === '' ? { peerId: '', ticket: '' } : { peerId, ticket: mint(attempt) }
    const ended = `${name} on ${worker ?? 'an unknown worker'}: ${row?.outcome}`
    return { attempt, ...place, ...(blob && { blob }), isLive: false, ended }
  }

  async link(set: string, given: LinkRequest, principal: Principal): Promise<SetView> {
    const { recorder, clock } = this.#deps
    const { user, holder } = principal
    const { request, isBaseline, leftOut } = given
    parseWith(SetName, set, 'name')
    if (isBaseline) this.#runIn(set, await this.#open(set, principal), undefined)
    else await this.#store.head(set)
    const link = {
      set,
      by: { user, ...(holder && { holder }) },
      isBaseline,
      atWall: clock.wallMs(),
      leftOut,
    }
    await recorder.link(request, link, (head) => {
      if (head !== undefined && !isBaseline) checkOwner(set, head, principal)
      if (head === undefined && isBaseline)
        throw new MeshError('MESH0601', `the set ${set} was just removed`)
    })
    const view = await this.view(set, principal)
    return { ...view, runs: view.runs.slice(-1) }
  }

  async remove(set: string, principal: Principal): Promise<SetView> {
    const head = await this.#open(set, principal)
    checkOwner(set, head, principal)
    await this.#deps.recorder.remove(set)
    return viewOf(set, head)
  }

  /** Returns null if the request has no set and none is named. Throws MESH0604 if it has not ended. */
  async compare(
    request: Request,
    named: string | undefined,
    by: Principal,
  ): Promise<Comparison | null> {
    const { recorder } = this.#deps
    const link = await recorder.linkOf(request)
    const baseline = named ?? (link?.isBaseline === true ? link.set : undefined)
    if ((baseline ?? link) !== undefined) checkEnded(request)
    if (baseline !== undefined) {
      const now = await this.#open(baseline, by)
      // A later run must not change what a report says about the request.
      const runs = now.runs.filter(
        ({ endedAt }) => Date.parse(endedAt) <= (request.endedAtWall ?? 0),
      )
      const head = runs.length === 0 ? now : { ...now, runs }
      const { run } = this.#runIn(baseline, head, undefined)
      const compared = await recorder.compare(request, baseline, head)
      return { set: baseline, isBaseline: true, run, ...compared }
    }
    const recorded = await recorder.runOf(request)
    if (recorded === undefined) return null
    const { set, run } = recorded
    const head = await this.#open(set, by)
    const [first] = runsSince(head, request, link)
    if (first?.run === run && Date.parse(first.endedAt) === request.endedAtWall) {
      const { counts, changes } = await this.run(set, run, by)
      return { set, isBaseline: false, run, counts, changes }
    }
    // After a retry or a newer request, the run has only a part of what the request has changed.
    const before = { ...head, runs: head.runs.filter((one) => one.run < (first?.run ?? run)) }
    return { set, isBaseline: false, run, ...(await recorder.compare(request, set, before)) }
  }

  /** Lists the packages of a finished request, with or without a set. */
  async packagesOf(request: Request, from: number): Promise<PackagePage> {
    const { recorder } = this.#deps
    const link = await recorder.linkOf(request)
    checkEnded(request)
    const all = recorder
      .packagesOf(request, link)
      .filter(({ isIncidental, build }) => !isIncidental || build.failure !== undefined)
    const packages: PackageRow[] = []
    let chars = 0
    for (const { build, step, logTail = '' } of all.slice(from, from + 2 * PAGE_ROWS)) {
      if (chars > PAGE_TAIL_CHARS) break
      const row = rowOf(build, null, step?.id ?? null)
      chars += logTail.length
      packages.push(row.failure ? { ...row, failure: { ...row.failure, logTail } } : row)
    }
    const next = from + packages.length
    return { packages, ...(next < all.length && { next }) }
  }
}
