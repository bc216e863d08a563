/** Applies operator actions: drain, boost, hold, release, cancel, retry and CPU overrides. All are journaled and idempotent. */
import type { OperatorAction } from '../state/events.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { Drains } from '../nodes/drains.ts'
import type { NodeCpuOverrides } from '../nodes/cpu-overrides.ts'
import type { Quarantine } from '../nodes/quarantine.ts'
import type { StepRestarter } from './step-restarter.ts'
import type { RevocationHandler } from './revocation-handler.ts'
import { isAttemptLive, type Request, type Step } from '../state/model.ts'
import { isSelected, parseSelector } from '../match/selector.ts'
import { stepsToRetry } from '../state/steps-to-retry.ts'
import type { SlotProvisioner } from './slot-provisioner.ts'

interface Deps {
  readonly slotSupply: SlotProvisioner
  readonly drains: Drains
  readonly cpuOverrides: NodeCpuOverrides
  readonly quarantine: Quarantine
  readonly restarter: StepRestarter
  readonly revocationHandler: RevocationHandler
}

export class OperatorActions {
  readonly #context: SchedulerContext
  readonly #deps: Deps

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  pull(action: OperatorAction, by: string): void {
    switch (action.kind) {
      case 'drain':
        this.#deps.drains.drain(action.order, by)
        return
      case 'undrain':
        this.#undrain(action.selector)
        return
      case 'slots':
        this.#deps.cpuOverrides.order(action.order, by)
        return
      case 'yield':
        this.#deps[action.of === 'slots' ? 'cpuOverrides' : 'drains'].yield(action.selector, by)
        return
      case 'boost':
      case 'hold':
      case 'release':
      case 'cancel':
      case 'retry':
      case 'size':
        break
    }
    const request = this.#context.state.requests.get(action.target.request)
    if (request === undefined) return
    const { derivation } = action.target
    const step = derivation === undefined ? undefined : request.steps.get(derivation)
    if (step === undefined && derivation !== undefined) return
    const said = { request: request.wire.id, ...(derivation === undefined ? {} : { derivation }) }
    const fact = { ...said, by, atWall: this.#context.eventTime.wallMs }
    switch (action.kind) {
      case 'boost': {
        const { priority } = action
        if ((step ?? request).boost === priority && (step !== undefined || !hasBoosts(request)))
          return
        this.#context.fact({ type: 'boosted', ...fact, priority })
        this.#deps.slotSupply.reorder(request)
        return
      }
      case 'hold': {
        const { hold } = step ?? request
        if (hold?.reason === action.reason) return
        this.#context.fact({ type: 'held', ...fact, reason: action.reason })
        return
      }
      case 'release':
        if ((step ?? request).hold === undefined && (step !== undefined || !hasHolds(request)))
          return
        this.#context.fact({ type: 'released', ...fact })
        this.#released(request, step)
        return
      case 'cancel':
        if (step !== undefined) this.#cancel(step, by)
        return
      case 'retry':
        this.#retry(request, derivation, action.rebind, by)
        return
      case 'size':
        if (step !== undefined) this.#size(step, action.cpus, by)
        return
    }
  }

  /** Overrides a job's CPU count. A running attempt is resized at once, as far as its node has free CPUs. */
  #size(step: Step, cpus: number | null, by: string): void {
    if ((step.slots?.cpus ?? null) === cpus) return
    const { job, request, derivation } = step
    this.#context.fact({
      type: 'sized',
      request: request.wire.id,
      derivation: derivation.name,
      cpus,
      by,
      atWall: this.#context.eventTime.wallMs,
    })
    for (const attempt of job?.attempts ?? []) {
      const node = this.#context.nodes.get(attempt.node.peerId)
      if (!isAttemptLive(attempt) || node === undefined) continue
      attempt.allottedAtMs = Number.NEGATIVE_INFINITY
      this.#context.marks.holders.add(node)
      this.#context.tell(node)
    }
  }

  /** Undrains the selected nodes and also lifts their quarantine. */
  #undrain(selector: string): void {
    this.#deps.drains.undrain(selector)
    const terms = parseSelector(selector)
    for (const node of this.#context.nodes.values())
      if (isSelected(terms, node)) this.#deps.quarantine.pardon(node.peerId)
  }

  /** Restarts the wait timers, since time on hold does not count towards the wait limit. */
  #released(request: Request, step: Step | undefined): void {
    for (const { job } of step === undefined ? request.steps.loaded() : [step])
      if (job?.phase === 'waiting') job.waitingSinceMs = this.#context.eventTime.nowMs
  }

  #cancel(step: Step, by: string): void {
    if (step.phase !== 'blocked' && step.phase !== 'open') return
    const { request, derivation } = step
    this.#context.fact({
      type: 'cancelled',
      request: request.wire.id,
      derivation: derivation.name,
      by,
      atWall: this.#context.eventTime.wallMs,
    })
    // A build's client cancels the jobs that it has finished in another way.
    if (request.inParts === undefined || by !== request.wire.user)
      this.#context.notice(request, `${derivation.name} was cancelled by ${by}`)
  }

  #retry(request: Request, derivation: string | undefined, rebind: boolean, by: string): void {
    const steps = stepsToRetry(request, derivation, rebind)
    if (steps.length === 0) return
    const fact = {
      type: 'retried',
      request: request.wire.id,
      ...(derivation === undefined ? {} : { derivation }),
      rebind,
      by,
      atWall: this.#context.eventTime.wallMs,
    } as const
    this.#deps.restarter.run({ request, steps, fact, why: `${by} had it started over` })
    this.#deps.revocationHandler.renew(request.wire.id)
  }
}

function hasBoosts({ steps }: Request): boolean {
  for (const { boost } of steps.loaded()) if (boost !== undefined) return true
  return false
}

function hasHolds({ steps }: Request): boolean {
  for (const { hold } of steps.loaded()) if (hold !== undefined) return true
  return false
}
