/** Filtered lists of jobs and requests, always limited in length. */
import { MeshError } from '../../../base/errors.ts'
import { matchesGlob } from '../../../base/glob.ts'
import { AUDIT_USER } from '../../../scheduler/plan/audits.ts'
import type { EventTime } from '../../../scheduler/state/events.ts'
import {
  executingNodeOf,
  isSupportingDownload,
  type Request,
  type Step,
} from '../../../scheduler/state/model.ts'
import type { Scheduler } from '../../../scheduler/scheduler.ts'
import { attemptsOf, attemptView, jobState, jobView } from '../../../scheduler/explain/views.ts'
import {
  JobState,
  LIST_ROWS_MAX,
  RequestState,
  type JobView,
  type RequestView,
} from '../../../wire/api/api.ts'
import type { MachineLoad } from '../../../wire/api/utilization.ts'
import { machineLoadsOf } from '../../../views/machine-load.ts'
import type { NameResolver } from './name-resolver.ts'
import { readSteps } from '../../../scheduler/state/archive.ts'
import { requestView } from '../../../scheduler/explain/request-view.ts'
import { BUILD_FIELDS } from '../../../wire/jobs/build-fields.ts'

/** Maximum length of a name or pattern in a query. */
const PATTERN_CHARS_MAX = 256

export interface ListQueryContext {
  readonly scheduler: Scheduler
  readonly nameResolver: NameResolver
  readonly ownerName: string
  readonly eventTime: EventTime
}

/** Lists the jobs that match the query, newest request first. Throws MESH0002, MESH0601 and MESH0602. */
export function listJobs(
  { scheduler, nameResolver, eventTime }: ListQueryContext,
  query: URLSearchParams,
): JobView[] {
  const only = query.get('request')
  const states = statesOf(query, JobState.options)
  const isUser = patternOf(query, 'user')
  const isNode = patternOf(query, 'node')
  const isName = patternOf(query, 'name')
  const limit = parseRowLimit(query)
  const downloads = query.get('downloads')
  const isMeant = (step: Step): boolean =>
    (states === undefined || states.has(jobState(step))) &&
    (downloads === null || isSupportingDownload(step) === (downloads === '1')) &&
    isName(step.derivation.name) &&
    (!query.has('node') ||
      attemptsOf(step).some(
        (attempt) => isNode(executingNodeOf(attempt).name) || isNode(attempt.node.name),
      ))
  if (only !== null && query.get('order') === 'slowest')
    return [...readSteps(nameResolver.request(only)).filter(isMeant)]
      .map((step) => ({
        step,
        ms: step.cached ? 0 : (attemptsOf(step).at(-1)?.usage?.wallMs ?? 0),
      }))
      .toSorted((a, b) => b.ms - a.ms)
      .slice(0, limit)
      .map(({ step }) => jobView(scheduler, step, eventTime))
  const after = query.get('after')
  const last = after === null ? undefined : scheduler.state.steps.get(after)
  let isPast = after === null
  const views: JobView[] = []
  for (const request of only === null
    ? nameResolver.requests(askedFor(query))
    : [nameResolver.request(only)]) {
    if (!isUser(request.wire.user)) continue
    const from = request === last?.request ? last.index + 1 : 0
    isPast ||= from > 0
    if (!isPast) continue
    // Only finished steps are stored compressed, so avoid unpacking them unless the query asks for finished jobs.
    const steps =
      states?.has('done') === false
        ? request.steps.loaded().filter(({ index }) => index >= from)
        : readSteps(request, (name, index) => index >= from && isName(name))
    for (const step of steps) {
      if (views.length >= limit) return views
      if (isMeant(step)) views.push(jobView(scheduler, step, eventTime))
    }
  }
  return views
}

export function listMachines(request: Request, { wallMs }: EventTime): MachineLoad[] {
  const attempts = readSteps(request).flatMap((step) => (step.cached ? [] : attemptsOf(step)))
  return machineLoadsOf(attempts.map(attemptView), wallMs)
}

/** Lists the requests that match the query, newest first. `outputs=0` omits their outputs. Throws MESH0002. */
export function listRequests(
  { scheduler, nameResolver, ownerName, eventTime }: ListQueryContext,
  query: URLSearchParams,
  mayRead: (request: Request) => boolean,
): RequestView[] {
  const filters = BUILD_FIELDS.filter(({ filter }) => query.get(filter)).map(
    ({ field, filter }) => {
      const matches = patternOf(query, filter)
      const isPartial = field !== 'branch' && field !== 'user'
      return (request: Request): boolean => {
        const value = request.inParts?.build?.details?.[field]
        return (
          value !== undefined &&
          mayRead(request) &&
          (matches(value) || (isPartial && value.includes(query.get(filter) ?? '')))
        )
      }
    },
  )
  const states = statesOf(query, RequestState.options)
  const isUser = patternOf(query, 'user')
  const limit = parseRowLimit(query)
  const isActiveMeant = states === undefined || states.has('waiting') || states.has('running')
  const mayBeMeant = (request: Request): boolean =>
    request.state === 'active' ? isActiveMeant : states === undefined || states.has(request.state)
  const views: RequestView[] = []
  for (const request of nameResolver.requests(askedFor(query))) {
    if (views.length >= limit) break
    if (!isUser(request.wire.user) || !mayBeMeant(request)) continue
    if (!filters.every((passes) => passes(request))) continue
    const view = requestView(scheduler, request, ownerName, eventTime)
    if (states !== undefined && !states.has(view.state)) continue
    views.push(query.get('outputs') === '0' ? { ...view, outputs: {} } : view)
  }
  return views
}

/** Includes audit rebuilds only if the query filters on the audit user. */
const askedFor = (query: URLSearchParams): { readonly ofAudits: boolean } => ({
  ofAudits: query.get('user') === AUDIT_USER,
})

function statesOf<T extends string>(
  query: URLSearchParams,
  known: readonly T[],
): ReadonlySet<T> | undefined {
  const text = query.get('state')
  if (text === null || text === '') return undefined
  const states = new Set<T>()
  for (const word of text.split(',')) {
    const state = known.find((candidate) => candidate === word.trim())
    if (state === undefined)
      throw new MeshError('MESH0002', `there is no state "${word.trim()}"`, {
        hints: [`states: ${known.join(', ')}`],
      })
    states.add(state)
  }
  return states
}

function patternOf(query: URLSearchParams, key: string): (text: string) => boolean {
  const pattern = query.get(key)
  if (pattern === null || pattern === '') return () => true
  if (pattern.length > PATTERN_CHARS_MAX)
    throw new MeshError(
      'MESH0211',
      `${key} has ${pattern.length} characters, the limit is ${PATTERN_CHARS_MAX}`,
    )
  return (text) => matchesGlob(pattern, text)
}

/** Returns the query's row limit. Throws MESH0002 if it is invalid. */
export function parseRowLimit(query: URLSearchParams): number {
  const text = query.get('limit')
  if (text === null || text === '') return LIST_ROWS_MAX
  if (!/^\d{1,9}$/.test(text))
    throw new MeshError('MESH0002', `limit "${text}" is no whole number from 0 to ${LIST_ROWS_MAX}`)
  return Math.min(LIST_ROWS_MAX, Number(text))
}
