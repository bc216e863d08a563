/** Autoscaling: powers machines on when waiting jobs need them, and off when they have been idle. */
import { messageOf } from '../../../base/errors.ts'
import { localTime } from '../../../base/week-hours.ts'
import type { ClassBacklog } from '../../../scheduler/explain/class-backlogs.ts'
import { isSelected, tryParseSelector } from '../../../scheduler/match/selector.ts'
import type { NodeEntry } from '../../../scheduler/state/node-entry.ts'
import type { AutoscaleView, StoredMachine } from '../../../wire/machines/machines.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import type { MachineRegistry } from '../../power/machine-registry.ts'
import { isStarting, stateOfMachine } from '../../power/machine-state.ts'
import { scaleRuleAt } from '../../power/scale-policy.ts'
import { Scaler, type ScalerDecision, type ScalableMachine } from '../../power/scaler.ts'
import type { SchedulerDriver } from '../driver/driver.ts'

/** Assumed boot time of a machine until one has been measured. */
const WAKE_GUESS_MS = 120_000
/** Assumed remaining boot time of an overdue machine. */
const SOON_MS = 10_000
/** Time after which a machine is checked again for blobs that only it has. */
const CHECKED_MS = 60_000
/** Default power estimate: a base load plus a load per CPU. */
const WATTS = { all: 50, each: 10 } as const

export interface AutoscalerDeps {
  readonly driver: SchedulerDriver
  readonly selfName: () => string
  /**
   * Copies blobs that only this node has to another node, and returns the reason, if any, why it must stay on.
   * `resting` nodes may be powered off at any time, so their copies do not count.
   */
  readonly saveOutputs: (
    node: PeerRecord,
    resting: ReadonlySet<string>,
  ) => Promise<string | undefined>
}

type FindNode = (machine: StoredMachine) => NodeEntry | undefined

export class Autoscaler {
  readonly #deps: AutoscalerDeps
  readonly #scaler = new Scaler()
  /** Machines whose outputs are being copied elsewhere before a power-off. `#checked` holds the results. */
  readonly #saving = new Set<string>()
  readonly #checked = new Map<
    string,
    { readonly why: string | undefined; readonly untilMs: number }
  >()

  /** Peer ids of the nodes that autoscaling may power off. */
  #resting: ReadonlySet<string> = new Set()

  constructor(deps: AutoscalerDeps) {
    this.#deps = deps
  }

  /** Decides on an action for each machine. `known` is the demand of waiting jobs, if already computed. */
  decide(
    machineRegistry: MachineRegistry,
    nodeOn: FindNode,
    known?: readonly ClassBacklog[],
  ): ScalerDecision[] {
    const { scheduler } = this.#deps.driver
    const { nowMs, wallMs } = this.#deps.driver.moment()
    const vias = new Set(machineRegistry.machines.map(({ via }) => via))
    const isOff = machineRegistry.machines.every(({ wake }) => !wake)
    this.#resting = this.#restingOf(machineRegistry, nodeOn)
    const unseen: ScalerDecision[] = []
    const scaled: ScalableMachine[] = []
    for (const machine of machineRegistry.machines) {
      const node = nodeOn(machine)
      if (node === undefined)
        unseen.push({ machine: machine.name, action: null, why: 'no node was seen on it yet' })
      else
        scaled.push(this.#scaledOf(machine, node, { machineRegistry, vias, isOff, nowMs, wallMs }))
    }
    const isAsked = scaled.some(({ state }) => state === 'off')
    const pressures = known ?? (isAsked ? scheduler.explainer.pressures(nowMs) : [])
    const { rule } = scaleRuleAt(machineRegistry.scale, localTime(wallMs))
    return [...this.#scaler.look(scaled, pressures, rule, nowMs), ...unseen]
  }

  /** Returns whether the machine can be powered off now. If unknown, starts saving the blobs that only it has. */
  isFree({ name }: StoredMachine, node: NodeEntry): boolean {
    const known = this.#checked.get(name)
    if (known !== undefined) return known.why === undefined
    if (this.#saving.has(name)) return false
    this.#saving.add(name)
    void this.#deps
      .saveOutputs(node.record, this.#resting)
      .catch(messageOf)
      .then((why) => {
        this.#saving.delete(name)
        this.#checked.set(name, { why, untilMs: this.#deps.driver.moment().nowMs + CHECKED_MS })
      })
    return false
  }

  view(machineRegistry: MachineRegistry, nodeOn: FindNode): AutoscaleView {
    const { scheduler } = this.#deps.driver
    const { nowMs, wallMs } = this.#deps.driver.moment()
    const pressures = scheduler.explainer.pressures(nowMs)
    let wantedCpus = 0
    for (const { allocated } of scheduler.nodes.values()) wantedCpus += allocated.cpus
    for (const { cpus } of pressures) wantedCpus += cpus
    return {
      ...machineRegistry.scale,
      holds: scaleRuleAt(machineRegistry.scale, localTime(wallMs)).holds,
      machines: this.decide(machineRegistry, nodeOn, pressures).map(
        ({ machine: name, action, why }) => {
          const machine = machineRegistry.find(name)
          const { wake, sleep } = machine
          const state = stateOfMachine(machine, nodeOn(machine)?.connected === true)
          return { name, state, wake, sleep, action, why }
        },
      ),
      wantedCpus: Math.ceil(wantedCpus),
    }
  }

  #scaledOf(
    machine: StoredMachine,
    node: NodeEntry,
    {
      machineRegistry,
      vias,
      isOff,
      nowMs,
      wallMs,
    }: {
      readonly machineRegistry: MachineRegistry
      readonly vias: ReadonlySet<string | undefined>
      /** Whether automatic power-on is disabled for all machines, which makes this a dry run. */
      readonly isOff: boolean
      readonly nowMs: number
      readonly wallMs: number
    },
  ): ScalableMachine {
    const { name, wokenWallMs, watts } = machine
    const next = machineRegistry.nextOf(name)
    const wakeMs = machine.wakeMs ?? WAKE_GUESS_MS
    const known = stateOfMachine(machine, node.connected)
    const isWaking = known === 'waking' || (known === 'off' && isStarting(machine, next))
    if ((this.#checked.get(name)?.untilMs ?? 0) <= nowMs) this.#checked.delete(name)
    const held =
      machine.broken ??
      (next === undefined ? undefined : `"${next.action}" is ordered`) ??
      this.#drainOf(machine, node) ??
      (known === 'on' ? (this.#dutyOf(node, vias) ?? this.#checked.get(name)?.why) : undefined) ??
      (known === 'off' && !machine.wake && !isOff ? 'it is switched by hand' : undefined)
    return {
      name,
      node,
      wakeMs,
      held,
      state: isWaking ? 'waking' : known,
      watts: watts ?? WATTS.all + WATTS.each * node.capacity.cpus,
      comesInMs: Math.max(SOON_MS, (wokenWallMs ?? wallMs) + wakeMs - wallMs),
    }
  }

  /** Returns a reason to leave the machine alone if a user has drained its node. */
  #drainOf({ drain }: StoredMachine, node: NodeEntry): string | undefined {
    const found = this.#deps.driver.scheduler.drains
      .active()
      .find(({ selector }) => selector !== drain && isSelectedBy(selector, node))
    return found === undefined ? undefined : `drained by ${found.by}`
  }

  /** Returns the nodes that may be powered off. If no machine allows that, assumes all do, to preview the decisions. */
  #restingOf({ machines }: MachineRegistry, nodeOn: FindNode): ReadonlySet<string> {
    const isTold = machines.every(({ sleep }) => !sleep)
    return new Set(
      machines.flatMap((machine) => {
        const { record } = (machine.sleep || isTold ? nodeOn(machine) : undefined) ?? {}
        const mayRest = record?.roles.includes('worker') && record.name !== this.#deps.selfName()
        return record !== undefined && mayRest ? [record.peerId] : []
      }),
    )
  }

  /** Returns why a store node must stay on. A worker may sleep if another store node stays on to take its blobs. */
  #storeDutyOf({ peerId, roles }: PeerRecord): string | undefined {
    if (!roles.includes('store')) return undefined
    if (!roles.includes('worker')) return 'it keeps blobs for others: it has the role store alone'
    const stores = this.#deps.driver.scheduler.stores()
    return stores.some((other) => other.peerId !== peerId && !this.#resting.has(other.peerId))
      ? undefined
      : 'it keeps blobs for others, and no other store node stays on: give the root the role store'
  }

  /** Returns the reason, if any, why an idle node must stay on. */
  #dutyOf(node: NodeEntry, vias: ReadonlySet<string | undefined>): string | undefined {
    const { name } = node.record
    const { policy } = node
    if (!node.connected) return 'its node is not connected'
    if (name === this.#deps.selfName()) return 'it is the root'
    if (vias.has(name)) return 'it switches other machines'
    if (node.bundle !== undefined) return 'other nodes are below it'
    const storeDuty = this.#storeDutyOf(node.record)
    if (storeDuty !== undefined) return storeDuty
    if (policy !== undefined && policy.cpus < policy.of) return policy.reason
    return undefined
  }
}

function isSelectedBy(selector: string, node: NodeEntry): boolean {
  const terms = tryParseSelector(selector)
  return terms !== undefined && isSelected(terms, node)
}
