/** Applies operator actions: drain, boost, hold, release, cancel, retry and CPU overrides. All are journaled and idempotent. */
import type { OperatorAction } from '../state/events.ts'
import type { SchedulerContext } from '../state/ledger.ts'
import type { Drains } from '../nodes/drains.ts'
import type { NodeCpuOverrides } from '../nodes/cpu-overrides.ts'
import type { Quarantine } from '../nodes/quarantine.ts'
import type { StepRestarter } from './step-restarter.ts'
import type { RevocationHandler } from './revocation-handler.ts'
import { isAttemptLive, type Request, type Step } from '../state/model.ts'
import { isSelected, parseSelector } from '../match/selector.ts'
import { stepsToRetry } from '../state/steps-to-retry.ts'
import type { SlotProvisioner } from './slot-supply.ts'

interface Parts {
  readonly slotSupply: SlotProvisioner
  readonly drains: Drains
  readonly slots: NodeCpuOverrides
  readonly quarantine: Quarantine
  readonly startOver: StepRestarter
  readonly distrust: RevocationHandler
}

export class OperatorActions {
  readonly #ledger: SchedulerContext
  readonly #parts: Parts

  constructor(ledger: SchedulerContext, parts: Parts) {
    this.#ledger = ledger
    this.#parts = parts
  }

  pull(lever: OperatorAction, by: string): void {
    switch (lever.kind) {
      case 'drain':
        this.#parts.drains.drain(lever.order, by)
        return
      case 'undrain':
        this.#undrain(lever.selector)
        return
      case 'slots':
        this.#parts.slots.order(lever.order, by)
        return
      case 'yield':
        this.#parts[lever.of].yield(lever.selector, by)
        return
      case 'boost':
      case 'hold':
      case 'release':
      case 'cancel':
      case 'retry':
      case 'size':
        break
    }
    const request = this.#ledger.state.requests.get(lever.target.request)
    if (request === undefined) return
    const { derivation } = lever.target
    const step = derivation === undefined ? undefined : request.steps.get(derivation)
    if (step === undefined && derivation !== undefined) return
    const said = { request: request.wire.id, ...(derivation === undefined ? {} : { derivation }) }
    const fact = { ...said, by, atWall: this.#ledger.moment.wallMs }
    switch (lever.kind) {
      case 'boost': {
        const { priority } = lever
        if ((step ?? request).boost === priority && (step !== undefined || !hasBoosts(request)))
          return
        this.#ledger.fact({ type: 'boosted', ...fact, priority })
        this.#parts.slotSupply.reorder(request)
        return
      }
      case 'hold': {
        const { hold } = step ?? request
        if (hold?.reason === lever.reason) return
        this.#ledger.fact({ type: 'held', ...fact, reason: lever.reason })
        return
      }
      case 'release':
        if ((step ?? request).hold === undefined && (step !== undefined || !hasHolds(request)))
          return
        this.#ledger.fact({ type: 'released', ...fact })
        this.#released(request, step)
        return
      case 'cancel':
        if (step !== undefined) this.#cancel(step, by)
        return
      case 'retry':
        this.#retry(request, derivation, lever.rebind, by)
        return
      case 'size':
        if (step !== undefined) this.#size(step, lever.cpus, by)
        return
    }
  }

  /** Overrides a job's CPU count. A running attempt is resized at once, as far as its node has free CPUs. */
  #size(step: Step, cpus: number | null, by: string): void {
    if ((step.slots?.cpus ?? null) === cpus) return
    const { job, request, derivation } = step
    this.#ledger.fact({
      type: 'sized',
      request: request.wire.id,
      derivation: derivation.name,
      cpus,
      by,
      atWall: this.#ledger.moment.wallMs,
    })
    for (const attempt of job?.attempts ?? []) {
      const node = this.#ledger.nodes.get(attempt.node.peerId)
      if (!isAttemptLive(attempt) || node === undefined) continue
      attempt.allottedAtMs = Number.NEGATIVE_INFINITY
      this.#ledger.marks.holders.add(node)
      this.#ledger.tell(node)
    }
  }

  /** Undrains the selected nodes and also lifts their quarantine. */
  #undrain(selector: string): void {
    this.#parts.drains.undrain(selector)
    const terms = parseSelector(selector)
    for (const node of this.#ledger.nodes.values())
      if (isSelected(terms, node)) this.#parts.quarantine.pardon(node.peerId)
  }

  /** Restarts the wait timers, since time on hold does not count towards the wait limit. */
  #released(request: Request, step: Step | undefined): void {
    for (const { job } of step === undefined ? request.steps.loaded() : [step])
      if (job?.phase === 'waiting') job.waitingSinceMs = this.#ledger.moment.nowMs
  }

  #cancel(step: Step, by: string): void {
    if (step.phase !== 'blocked' && step.phase !== 'open') return
    const { request, derivation } = step
    this.#ledger.fact({
      type: 'cancelled',
      request: request.wire.id,
      derivation: derivation.name,
      by,
      atWall: this.#ledger.moment.wallMs,
    })
    this.#ledger.notice(request, `${derivation.name} was cancelled by ${by}`)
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
      atWall: this.#ledger.moment.wallMs,
    } as const
    this.#parts.startOver.run({ request, steps, fact, why: `${by} had it started over` })
    this.#parts.distrust.renew(request.wire.id)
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
