/** The coordinator's API for `mesh slots`: overrides of the CPUs that a node offers or a job gets. */
import { MeshError } from '../../../base/errors.ts'
import { supplyAdviceFor } from '../../../nix/paths/supply-advice.ts'
import { NIX_STORE_BUILDER } from '../../../wire/jobs/derivation.ts'
import type { Member } from '../../../wire/jobs/path-decisions.ts'
import { isStepUnfinished } from '../../../scheduler/state/model.ts'
import { isSelected, parseSelector } from '../../../scheduler/match/selector.ts'
import { cpuOverridesView } from '../../../scheduler/explain/cpu-overrides-view.ts'
import { jobView } from '../../../scheduler/explain/views.ts'
import type { JobView } from '../../../wire/api/api.ts'
import type {
  JobCpuOverrideRequest,
  NodeCpuOverrideRequest,
} from '../../../wire/machines/cpu-overrides.ts'
import { type CpuOverridesView } from '../../../wire/machines/cpu-overrides.ts'
import { NODE_CPU_OVERRIDES_MAX } from '../../../wire/work/work-messages.ts'
import type { NameResolver } from '../queries/name-resolver.ts'
import { normalizeSelector } from './operator-api.ts'
import type { SchedulerDriver } from '../driver/driver.ts'
import { callerNameOf, type UserCall } from '../calls/user-call.ts'

export class CpuOverrideApi {
  readonly #driver: SchedulerDriver
  readonly #names: NameResolver

  constructor({
    driver,
    names,
  }: {
    readonly driver: SchedulerDriver
    readonly names: NameResolver
  }) {
    this.#driver = driver
    this.#names = names
  }

  view(selector?: string): CpuOverridesView {
    return cpuOverridesView(this.#driver.scheduler, this.#driver.moment(), selector)
  }

  /** Sets or clears the CPU override of the selected nodes. Throws MESH0002, MESH0211 and MESH0604. */
  async ofNodes(order: NodeCpuOverrideRequest, call: UserCall): Promise<CpuOverridesView> {
    const selector = normalizeSelector(order.selector)
    const { slots } = this.#driver.scheduler.state.nodeFacts
    if (order.cpus === null) this.#checkSet(selector)
    else if (!slots.has(selector) && slots.size >= NODE_CPU_OVERRIDES_MAX)
      throw new MeshError(
        'MESH0211',
        `the CPUs of nodes are set ${NODE_CPU_OVERRIDES_MAX} times, and that is the limit`,
        { hints: ['see them: mesh slots', 'end one: mesh slots SELECTOR auto'] },
      )
    await this.#driver.applyDurably({
      type: 'lever',
      lever: { kind: 'slots', order: { ...order, selector } },
      by: callerNameOf(call),
    })
    return this.view(selector)
  }

  /** Throws MESH0603 and MESH0604. */
  async ofJob(
    id: string,
    { cpus }: JobCpuOverrideRequest,
    call: UserCall,
    by: Member,
  ): Promise<JobView> {
    const step = this.#names.step(id)
    const { derivation, request, phase } = step
    if (!isStepUnfinished(step))
      throw new MeshError(
        'MESH0604',
        `${derivation.name} (${step.id}) is ${phase}: it neither waits nor runs`,
        { hints: ['those that do: mesh jobs --state waiting,running'] },
      )
    if (cpus !== null && derivation.builder === NIX_STORE_BUILDER && !by.maySupply)
      throw new MeshError(
        'MESH0603',
        `the CPUs of ${derivation.name} (${step.id}) can change an output that others get, and ${by.user} may not supply store paths`,
        { hints: ['ask an operator to set them', supplyAdviceFor(by.user)] },
      )
    const target = { request: request.wire.id, derivation: derivation.name }
    await this.#driver.applyDurably({
      type: 'lever',
      lever: { kind: 'size', target, cpus },
      by: callerNameOf(call),
    })
    return jobView(this.#driver.scheduler, step, this.#driver.moment())
  }

  /** Throws MESH0604 if the override to clear was set with a different selector. */
  #checkSet(selector: string): void {
    const { scheduler } = this.#driver
    if (scheduler.cpuOverrides.active().some((order) => order.selector === selector)) return
    const terms = parseSelector(selector)
    for (const node of scheduler.nodes.values()) {
      const other = isSelected(terms, node) ? scheduler.cpuOverrides.of(node) : undefined
      if (other === undefined) continue
      const { name } = node.record
      throw new MeshError(
        'MESH0604',
        `no CPUs are set for "${selector}" itself; those of ${name === selector ? 'that node' : name} are by "${other.selector}"`,
        { hints: [`mesh slots '${other.selector}' auto`] },
      )
    }
  }
}
