/**
 * Autoscaling decisions: powers on machines that let waiting jobs start sooner, and powers off long-idle machines. No
 * I/O; the only state is how long each machine has been idle or wanted.
 */
import { formatTimeLimit, plural } from '../../base/units.ts'
import type { BootingNode, ClassBacklog } from '../../scheduler/explain/class-backlogs.ts'
import { formatRoughDuration } from '../../scheduler/explain/duration-text.ts'
import type { NodeEntry } from '../../scheduler/state/node-entry.ts'
import type { MachineView, AutoscaleThresholds } from '../../wire/machines/machines.ts'

/** How long demand must persist before a machine is powered on, unless no other machine can run the jobs. */
const SURE_MS = 8_000
/** Maximum number of machines powered on at once. */
const WOKEN_MAX = 16
/** Minimum idle time before power-off, as a multiple of the machine's boot time. */
const IDLE_PER_WAKE = 3

/** A power-managed machine and the node that runs on it. */
export interface ScalableMachine {
  readonly name: string
  readonly node: NodeEntry
  readonly state: MachineView['state']
  /** Time from the power-on command until the machine accepts jobs. */
  readonly wakeMs: number
  readonly watts: number
  /** Expected time until a waking machine is online. */
  readonly comesInMs: number
  /** The reason why the autoscaler must not change this machine, if any. */
  readonly held: string | undefined
}

export interface ScalerDecision {
  readonly machine: string
  readonly action: 'on' | 'off' | null
  readonly why: string
}

export class Scaler {
  readonly #idleSinceMs = new Map<string, number>()
  readonly #wantedSinceMs = new Map<string, number>()

  /** Decides for each machine whether to power it on, power it off or leave it. */
  look(
    machines: readonly ScalableMachine[],
    pressures: readonly ClassBacklog[],
    rule: AutoscaleThresholds,
    nowMs: number,
  ): ScalerDecision[] {
    const wanted = wantedOf(machines, pressures, rule)
    keepOnly(this.#wantedSinceMs, wanted)
    keepOnly(this.#idleSinceMs, new Set(machines.map(({ name }) => name)))
    const awake = new Map<string, number>()
    const decisions: ScalerDecision[] = []
    // Visit the most efficient machines first, so that they are the ones kept awake.
    for (const machine of machines.toSorted(byWorth)) {
      const decided = this.#judge(machine, wanted.get(machine.name), { rule, awake, nowMs })
      if (machine.state === 'on' && decided.action !== 'off') {
        const kind = kindOf(machine)
        awake.set(kind, (awake.get(kind) ?? 0) + 1)
      }
      decisions.push({ machine: machine.name, ...decided })
    }
    return decisions.toSorted((a, b) => (a.machine < b.machine ? -1 : 1))
  }

  #judge(
    machine: ScalableMachine,
    want: Want | undefined,
    context: {
      readonly rule: AutoscaleThresholds
      readonly awake: ReadonlyMap<string, number>
      readonly nowMs: number
    },
  ): Omit<ScalerDecision, 'machine'> {
    const { name, state, held, comesInMs } = machine
    if (state === 'on') return this.#judgeIdle(machine, context)
    this.#idleSinceMs.delete(name)
    if (state === 'waking')
      return { action: null, why: `it is back in about ${formatRoughDuration(comesInMs)}` }
    if (held !== undefined) return { action: null, why: held }
    if (want === undefined) return { action: null, why: 'no job needs it' }
    const sinceMs = this.#wantedSinceMs.getOrInsertComputed(name, () => context.nowMs)
    const isSure = want.isSure || context.nowMs - sinceMs >= SURE_MS
    return isSure
      ? { action: 'on', why: want.why }
      : { action: null, why: `${want.why}: it is woken if that goes on` }
  }

  #judgeIdle(
    machine: ScalableMachine,
    {
      rule,
      awake,
      nowMs,
    }: {
      readonly rule: AutoscaleThresholds
      readonly awake: ReadonlyMap<string, number>
      readonly nowMs: number
    },
  ): Omit<ScalerDecision, 'machine'> {
    const { name, node, held, wakeMs } = machine
    const jobCount = node.attempts.size + node.relayed.size
    if (jobCount > 0) {
      this.#idleSinceMs.delete(name)
      return { action: null, why: `it builds ${plural(jobCount, 'job')}` }
    }
    const sinceMs = this.#idleSinceMs.getOrInsertComputed(name, () => nowMs)
    if (held !== undefined) return { action: null, why: held }
    const kind = kindOf(machine)
    if ((awake.get(kind) ?? 0) < rule.awake)
      return {
        action: null,
        why: staysOn(rule.awake, kind),
      }
    const idleMs = nowMs - sinceMs
    const limitMs = Math.max(rule.idleMs, IDLE_PER_WAKE * wakeMs)
    const why = `idle for ${formatTimeLimit(Math.floor(idleMs / 1000) * 1000)} of ${formatTimeLimit(limitMs)}`
    return { action: idleMs >= limitMs ? 'off' : null, why }
  }
}

interface Want {
  readonly why: string
  /** Whether the machine is certainly needed, rather than by an estimate that may soon change. */
  readonly isSure: boolean
}

/** Returns the machines that should be powered on, most efficient first. */
function wantedOf(
  machines: readonly ScalableMachine[],
  pressures: readonly ClassBacklog[],
  { waitMs, awake }: AutoscaleThresholds,
): Map<string, Want> {
  const sleepers = machines
    .filter(({ state, held }) => state === 'off' && held === undefined)
    .toSorted(byWorth)
  const wanted = neverFewer(machines, sleepers, awake)
  if (sleepers.length === 0) return wanted
  const coming: BootingNode[] = machines.flatMap(({ name, state, node, comesInMs, wakeMs }) =>
    state === 'waking' || wanted.has(name)
      ? [{ node, inMs: state === 'waking' ? comesInMs : wakeMs }]
      : [],
  )
  for (const pressure of pressures) {
    const able = new Set(pressure.possible)
    for (const sleeper of sleepers) {
      if (wanted.size >= WOKEN_MAX) return wanted
      if (!able.has(sleeper.node) || wanted.has(sleeper.name)) continue
      const others = coming.filter(({ node }) => able.has(node))
      const isOnly = !pressure.hasPresent && others.length === 0
      const startMs = isOnly ? Number.POSITIVE_INFINITY : pressure.startMs(others)
      // If job durations are unknown, wake one more machine at a time.
      const guessMs = startMs ?? (others.length > 0 ? 0 : pressure.waitedMs)
      if (guessMs <= sleeper.wakeMs + waitMs) break
      const which =
        pressure.count === 1
          ? pressure.name
          : `${pressure.name} and ${plural(pressure.count - 1, 'other')}`
      const until = startMs === undefined ? 'for long' : `for about ${formatRoughDuration(startMs)}`
      wanted.set(sleeper.name, {
        // The machine is certainly needed if no running or booting machine could run the jobs.
        isSure: isOnly,
        why: isOnly
          ? `no machine that is on could build ${which}`
          : `without it ${which} would wait ${until}`,
      })
      coming.push({ node: sleeper.node, inMs: sleeper.wakeMs })
    }
  }
  return wanted
}

/** Returns the machines to wake so that at least `awake` of each kind are on, regardless of demand. */
function neverFewer(
  machines: readonly ScalableMachine[],
  sleepers: readonly ScalableMachine[],
  awake: number,
): Map<string, Want> {
  const wanted = new Map<string, Want>()
  const count = new Map<string, number>()
  for (const machine of machines)
    if (machine.node.connected || machine.state === 'waking')
      count.set(kindOf(machine), (count.get(kindOf(machine)) ?? 0) + 1)
  for (const sleeper of sleepers) {
    const kind = kindOf(sleeper)
    const present = count.get(kind) ?? 0
    if (present >= awake || wanted.size >= WOKEN_MAX) continue
    count.set(kind, present + 1)
    // The machine may turn out not to be needed, since another node may only be briefly disconnected.
    wanted.set(sleeper.name, { isSure: false, why: staysOn(awake, kind) })
  }
  return wanted
}

const staysOn = (awake: number, kind: string): string =>
  `${plural(awake, 'machine')} for ${kind} ${awake === 1 ? 'stays' : 'stay'} on`

/** Sorts machines by performance per watt, best first. */
const byWorth = (a: ScalableMachine, b: ScalableMachine): number =>
  worthOf(b) - worthOf(a) || (a.name < b.name ? -1 : 1)

const worthOf = ({ node, watts }: ScalableMachine): number =>
  (node.capacity.cpus * node.speed) / watts

/** Returns the machine's system type. Machines of one type are interchangeable. */
const kindOf = ({ node }: ScalableMachine): string =>
  node.environments[0]?.system ?? 'other systems'

function keepOnly(map: Map<string, unknown>, names: { has(name: string): boolean }): void {
  for (const name of map.keys()) if (!names.has(name)) map.delete(name)
}
