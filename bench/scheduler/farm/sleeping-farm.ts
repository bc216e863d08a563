/** Simulates machines that sleep and wake under a power rule, with the production scheduler. */
import {
  Scaler,
  type ScalerDecision,
  type ScalableMachine,
} from '../../../src/node/power/scaler.ts'
import { MeshFarm } from './mesh-farm.ts'
import type { Machine } from './site.ts'

const MINUTE_MS = 60_000
/** Returns the power draw at full load. An idle machine draws `IDLE_SHARE` of that. */
const wattsOf = ({ cpus }: Machine): number => 50 + 10 * cpus
const IDLE_SHARE = 0.5
const ASLEEP_WATTS = 3
export const BOOT_MS = 90_000
export const POLICY = { idleMs: 15 * MINUTE_MS, waitMs: MINUTE_MS, awake: 0 }
/** Polling interval of the daemon's autoscaler. */
const LOOK_MS = 4_000
/** HTCondor's default interval. */
const ROOSTER_MS = 5 * MINUTE_MS

/** Power rule. `rooster` wakes one machine per waiting job every five minutes. */
export type Rule = 'on' | 'rooster' | 'mesh'

export interface Switched {
  readonly machine: number
  readonly isOn: boolean
  readonly atMs: number
}

export class SleepingFarm {
  readonly farm: MeshFarm
  readonly switched: Switched[] = []
  readonly #machines: readonly Machine[]
  readonly #scaler = new Scaler()
  readonly #rule: Rule
  /** Time at which each waking machine finishes booting. */
  readonly #wakingUntilMs = new Map<number, number>()
  readonly #asleep = new Set<number>()
  readonly #names: ReadonlyMap<string, number>
  #joules = 0
  #countedAtMs: number
  #lookedAtMs = Number.NEGATIVE_INFINITY

  constructor(machines: readonly Machine[], rule: Rule) {
    this.farm = new MeshFarm(machines)
    this.farm.isQuiet = true
    this.#machines = machines
    this.#rule = rule
    this.#names = new Map(machines.map((_, at) => [`m${String(at).padStart(3, '0')}`, at]))
    this.#countedAtMs = this.farm.clock.nowMs()
  }

  get kwh(): number {
    return this.#joules / 3.6e6
  }

  /** Simulates `ms` of virtual time, yielding to the event loop periodically. */
  async live(ms: number, breathe: () => Promise<void>): Promise<void> {
    const { clock } = this.farm
    const endMs = clock.nowMs() + ms
    for (let atMs = clock.nowMs(), looks = 1; atMs <= endMs; atMs += LOOK_MS, looks += 1) {
      this.farm.runUntil(atMs)
      this.#count()
      const isTurn = this.#rule === 'mesh' || atMs >= this.#lookedAtMs + ROOSTER_MS
      if (this.#rule !== 'on' && isTurn) this.#look(atMs)
      if (looks % 1_000 === 0) await breathe()
    }
  }

  #scaled(): ScalableMachine[] {
    const nowMs = this.farm.clock.nowMs()
    return [...this.#names].flatMap(([name, at]) => {
      const node = this.farm.scheduler.nodes.get(this.farm.peerAt(at))
      const machine = this.#machines[at]
      if (node === undefined || machine === undefined) return []
      const untilMs = this.#wakingUntilMs.get(at)
      const state = untilMs !== undefined ? 'waking' : this.#asleep.has(at) ? 'off' : 'on'
      return {
        name,
        node,
        state,
        wakeMs: BOOT_MS,
        watts: wattsOf(machine),
        held: undefined,
        comesInMs: Math.max(0, (untilMs ?? nowMs) - nowMs),
      }
    })
  }

  #look(atMs: number): void {
    this.#lookedAtMs = atMs
    const { explainer } = this.farm.scheduler
    const nowMs = this.farm.clock.nowMs()
    const pressures = this.#asleep.size > 0 ? explainer.pressures(nowMs) : []
    const scaled = this.#scaled()
    // Both rules use the same idle detection.
    let decisions: readonly ScalerDecision[] = this.#scaler.look(scaled, pressures, POLICY, nowMs)
    if (this.#rule === 'rooster') {
      let waiting = pressures.reduce((sum, { count }) => sum + count, 0)
      decisions = decisions.map((decision) => {
        const isAsleep = this.#asleep.has(this.#names.get(decision.machine) ?? -1)
        return isAsleep ? { ...decision, action: waiting-- > 0 ? 'on' : null } : decision
      })
    }
    for (const { machine, action } of decisions) {
      const at = this.#names.get(machine)
      if (at !== undefined && action !== null) this.#switch(at, action === 'on')
    }
  }

  #switch(at: number, isOn: boolean): void {
    const { clock } = this.farm
    this.switched.push({ machine: at, isOn, atMs: clock.nowMs() })
    if (isOn) {
      this.#asleep.delete(at)
      this.#wakingUntilMs.set(at, clock.nowMs() + BOOT_MS)
      clock.setTimer(BOOT_MS, () => {
        this.#wakingUntilMs.delete(at)
        this.farm.switch(at, true)
      })
      return
    }
    this.farm.switch(at, false)
    this.#asleep.add(at)
    const peerId = this.farm.peerAt(at)
    this.farm.apply({ type: 'power', peerId, state: 'sleeping', note: 'it sleeps' })
  }

  /** Adds the energy used since the last call. */
  #count(): void {
    const nowMs = this.farm.clock.nowMs()
    const seconds = (nowMs - this.#countedAtMs) / 1_000
    this.#countedAtMs = nowMs
    for (const [at, machine] of this.#machines.entries()) {
      const node = this.farm.scheduler.nodes.get(this.farm.peerAt(at))
      const busy = (node?.allocated.cpus ?? 0) / machine.cpus
      const watts = wattsOf(machine) * (IDLE_SHARE + (1 - IDLE_SHARE) * busy)
      this.#joules += seconds * (this.#asleep.has(at) ? ASLEEP_WATTS : watts)
    }
  }
}
