/** The coordinator's API for operator actions: drain nodes, and hold, boost, cancel or retry requests and jobs. */
import { MeshError } from '../../../base/errors.ts'
import type { OperatorAction } from '../../../scheduler/state/events.ts'
import { holdOfStep, lacksPieces, type Request, type Step } from '../../../scheduler/state/model.ts'
import { isSelected, parseSelector } from '../../../scheduler/match/selector.ts'
import { drainView } from '../../../scheduler/explain/node-status-view.ts'
import { stepsToRetry } from '../../../scheduler/state/steps-to-retry.ts'
import { jobView } from '../../../scheduler/explain/views.ts'
import type {
  BoostRequest,
  DrainRequest,
  HoldRequest,
  RetryRequest,
  UndrainRequest,
} from '../../../wire/api/api.ts'
import {
  type DrainView,
  type JobView,
  type RequestView,
  type UndrainResponse,
} from '../../../wire/api/api.ts'
import { DRAINS_MAX } from '../../../wire/work/work-messages.ts'
import type { NameResolver } from '../queries/name-resolver.ts'
import type { SchedulerDriver } from '../driver/driver.ts'
import { callerNameOf, type UserCall } from '../calls/user-call.ts'
import { requestView } from '../../../scheduler/explain/request-view.ts'

/** Actions that a user can apply to a request or job. */
/** What a user asks for a request or a job. */
type OperatorOrder =
  | ({ readonly kind: 'boost' } & BoostRequest)
  | ({ readonly kind: 'hold' } & HoldRequest)
  | ({ readonly kind: 'retry' } & RetryRequest)
  | { readonly kind: 'release' | 'cancel' }
type OperatorVerb = OperatorOrder['kind']

export interface OperatorApiDeps {
  readonly driver: SchedulerDriver
  readonly names: NameResolver
  readonly selfName: () => string
}

export class OperatorApi {
  readonly #deps: OperatorApiDeps

  constructor(deps: OperatorApiDeps) {
    this.#deps = deps
  }

  drains(): DrainView[] {
    const { scheduler } = this.#deps.driver
    const eventTime = this.#deps.driver.moment()
    return scheduler.drains.active().map((drain) => drainView(scheduler, drain, eventTime))
  }

  async drain(order: DrainRequest, call: UserCall): Promise<DrainView> {
    const { driver } = this.#deps
    const selector = normalizeSelector(order.selector)
    const { drains } = driver.scheduler.state.nodeFacts
    const isNew = ![...drains.values()].some((drain) => drain.selector === selector)
    if (isNew && drains.size >= DRAINS_MAX)
      throw new MeshError('MESH0211', `${DRAINS_MAX} drains are in force, and that is the limit`, {
        hints: ['see them: mesh drain --list', 'end one: mesh undrain SELECTOR'],
      })
    await this.#pull({ kind: 'drain', order: { ...order, selector } }, call)
    const view = this.drains().find((drain) => drain.selector === selector)
    if (view === undefined)
      throw new MeshError('MESH0604', `somebody ended the drain of ${selector} meanwhile`)
    return view
  }

  async undrain(body: UndrainRequest, call: UserCall): Promise<UndrainResponse> {
    const { scheduler } = this.#deps.driver
    const selector = normalizeSelector(body.selector)
    const terms = parseSelector(selector)
    const ended = scheduler.drains
      .active()
      .filter((drain) => drain.selector === selector)
      .map(({ id }) => ({ id, selector }))
    const meant = [...scheduler.nodes.values()].filter((node) => isSelected(terms, node))
    const before = meant.filter(({ state }) => isKeptBack(state))
    await this.#pull({ kind: 'undrain', selector }, call)
    const freed = before.filter(({ state }) => !isKeptBack(state))
    const still = meant.flatMap((node) => {
      const drain = scheduler.drains.of(node)
      return drain === undefined ? [] : [{ node: node.record.name, by: drain.selector }]
    })
    const [first] = still
    if (ended.length === 0 && freed.length === 0 && first !== undefined)
      throw new MeshError(
        'MESH0604',
        `no drain has the selector "${selector}"; ${first.node} is drained by "${first.by}"`,
        { hints: [`mesh undrain '${first.by}'`] },
      )
    return { drains: ended, nodes: freed.map(({ record }) => record.name) }
  }

  async ofRequest(id: string, order: OperatorOrder, call: UserCall): Promise<RequestView> {
    const verb = order.kind
    const request = this.#found(() => this.#deps.names.request(id), id, verb)
    const target = { request: request.wire.id, derivation: undefined }
    if (verb === 'cancel')
      await this.#deps.driver.applyDurably({
        type: 'cancel',
        request: request.wire.id,
        by: callerNameOf(call),
      })
    else {
      if (verb === 'retry') this.#checkReopening(request)
      else checkActive(request)
      const lever = { ...order, target }
      if (lever.kind === 'retry') checkRetryOfAll(request, lever.rebind)
      await this.#pull(lever, call)
    }
    const { driver, selfName } = this.#deps
    return requestView(driver.scheduler, request, selfName(), driver.moment())
  }

  async ofJob(id: string, order: OperatorOrder, call: UserCall): Promise<JobView> {
    const verb = order.kind
    const step = this.#found(() => this.#deps.names.step(id), id, verb)
    const { request, derivation } = step
    checkStep(step, verb)
    if (verb === 'retry') this.#checkReopening(request)
    const target = { request: request.wire.id, derivation: derivation.name }
    const lever = { ...order, target }
    if (lever.kind === 'retry') checkRetry(step, lever.rebind)
    await this.#pull(lever, call)
    const { driver } = this.#deps
    return jobView(driver.scheduler, step, driver.moment())
  }

  async #pull(lever: OperatorAction, call: UserCall): Promise<void> {
    await this.#deps.driver.applyDurably({ type: 'lever', lever, by: callerNameOf(call) })
  }

  /** Throws if a retry may not make the request active again. */
  #checkReopening(request: Request): void {
    if (request.inParts?.isOpen === false)
      throw new MeshError(
        'MESH0604',
        `the build ${request.wire.id} has ended, so no build tool would take the result of a retry`,
        { hints: ['run its build tool again'] },
      )
    if (request.state === 'active') return
    const why = this.#deps.driver.scheduler.whyFull(request.wire)
    if (why !== undefined) throw new MeshError('MESH0303', why)
  }

  /** Runs `find`. For a retry, an unknown id gets an error explaining that the request may have been evicted. */
  #found<T>(find: () => T, id: string, verb: OperatorVerb): T {
    try {
      return find()
    } catch (error) {
      if (verb !== 'retry' || !(error instanceof MeshError) || error.code !== 'MESH0601')
        throw error
      throw new MeshError(
        'MESH0601',
        `"${id}" is not known, or no longer: only the newest finished requests are kept`,
        { hints: ['list those that are: mesh requests', 'submit it again: mesh submit FILE'] },
      )
    }
  }
}

/** Normalizes whitespace, so that equivalent selectors compare equal. Throws MESH0002 for an invalid selector. */
export function normalizeSelector(text: string): string {
  parseSelector(text)
  return text
    .split(',')
    .map((term) => term.trim().replace(/\s*=\s*/, '='))
    .join(',')
}

function isKeptBack(state: string): boolean {
  return state === 'draining' || state === 'drained' || state === 'quarantined'
}

function checkActive({ wire, state }: Request): void {
  if (state === 'active') return
  throw new MeshError('MESH0604', `request ${wire.id} is ${state}: nothing of it waits any more`)
}

/** Throws MESH0604 if the action does not apply to the step in its current state. */
function checkStep(step: Step, verb: OperatorVerb): void {
  const { derivation, request, phase } = step
  const name = `${derivation.name} (${step.id})`
  if (verb === 'boost' || verb === 'hold') {
    if (phase === 'open' || phase === 'blocked') return
    throw new MeshError('MESH0604', `${name} is ${phase}: it does not wait any more`)
  }
  if (verb === 'release' && step.hold === undefined && holdOfStep(step) !== undefined)
    throw new MeshError('MESH0604', `${name} is held with all of its request`, {
      hints: [`mesh release ${request.wire.id}`],
    })
  if (verb === 'cancel' && (phase === 'done' || phase === 'failed'))
    throw new MeshError('MESH0604', `${name} is ${phase} already`)
}

function checkRetryOfAll(request: Request, rebind: boolean): void {
  if (request.state !== 'active' && lacksPieces(request))
    throw new MeshError('MESH0604', `the graph of ${request.wire.id} has not arrived whole`, {
      hints: ['submit it again'],
    })
  if (request.state === 'active' || stepsToRetry(request, undefined, rebind).length > 0) return
  throw new MeshError(
    'MESH0604',
    `request ${request.wire.id} is ${request.state}: nothing to retry`,
    {
      hints: [`build it with other userlands: mesh retry ${request.wire.id} --rebind`],
    },
  )
}

function checkRetry(step: Step, rebind: boolean): void {
  const { derivation, request, phase } = step
  if (stepsToRetry(request, derivation.name, rebind).length > 0) return
  if (phase === 'open' || phase === 'blocked') return
  throw new MeshError('MESH0604', `${derivation.name} (${step.id}) is ${phase}: nothing to retry`, {
    hints: [
      'build it with other userlands: mesh retry --rebind',
      'submit it again: mesh submit FILE',
    ],
  })
}
