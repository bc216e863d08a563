/** The machines and requests of a simulation with disks. */
import type { Derivation } from '../../../src/wire/jobs/derivation.ts'
import { derivation, peerOf, requestWire } from '../../scheduler/samples.ts'
import type { Dice } from '../dice.ts'
import { SIM_WALL_MS } from '../sim-clock.ts'
import type { MachineSpec } from '../tree/machine.ts'
import { isBeyondAll, makeMachines, makePlans, type Plan } from '../workload.ts'
import { MIB, type Contents } from './contents.ts'

const MONTH_MS = 30 * 86_400_000
/** All sources together fit into the smallest store, beside its pins. */
const SOURCE_BYTES_MAX = MIB / 2

export interface DiskPlan extends Plan {
  /** Whether the request comes from `laptop`, which goes offline once its sources are on a store node. */
  readonly isDetached: boolean
  readonly isInParts: boolean
}

/** Whether no node will ever match the derivation. */
export const isUnmatched = (one: Derivation): boolean =>
  isBeyondAll(one) || one.needs.features.includes('gpu')

/** Returns a root, up to two relays, workers, and the clients `desk` and `laptop`. A worker called `gone` will be lost. */
export function makeSpecs(dice: Dice, workerCount: number, isCalm: boolean): MachineSpec[] {
  const workers = makeMachines(dice, workerCount, isCalm)
  const inner = ['root', 'relay-1', 'relay-2'].slice(0, dice.pick([1, 2, 2, 3]))
  const specOf = (
    name: string,
    above: readonly string[],
    isStore: boolean,
    like?: (typeof workers)[number],
  ): MachineSpec => ({
    name,
    parents: above.length === 0 ? [] : [dice.pick(above)],
    isStore,
    isDialable: true,
    builds: like && { ...like, slowness: 1, isLiar: false },
  })
  return [
    ...inner.map((name, at) =>
      specOf(name, inner.slice(0, at), dice.chance(0.4), dice.chance(0.2) ? workers[0] : undefined),
    ),
    ...workers.map((worker) => specOf(worker.name, inner, worker.isStore, worker)),
    ...(dice.chance(0.4) ? [specOf('gone', inner, dice.chance(0.3), dice.pick(workers))] : []),
    specOf('desk', ['root'], false),
    specOf('laptop', inner, false),
  ]
}

/** Returns random graphs. In some seeds, a further one fills the stores, and then waits for a machine with a GPU. */
export function makeDiskPlans(
  dice: Dice,
  contents: Contents,
  options: { readonly isCalm: boolean; readonly quotasBytes: number },
): DiskPlan[] {
  const requestCount = dice.chance(0.1) ? dice.between(8, 15) : dice.between(1, 5)
  const plans = makePlans(dice, { requestCount, fromMs: 8_000, toMs: 50_000, ...options })
  if (dice.chance(0.4)) plans.push(parkedPlan(dice, contents, options.quotasBytes))
  return plans.map((plan) => {
    const isDetached = plan.wire.waitLimitMs !== undefined || dice.chance(0.3)
    const isInParts = !isDetached && dice.chance(0.15)
    return { ...enter(plan, isDetached, contents, dice), isInParts }
  })
}

function parkedPlan(dice: Dice, contents: Contents, quotasBytes: number): Plan {
  const sizeBytes = dice.between(4, 12) * MIB
  const count = Math.min(30, Math.ceil((quotasBytes * dice.between(30, 100)) / 100 / sizeBytes))
  const names = Array.from({ length: count }, (_, at) => `p${at}`)
  for (const name of names) contents.setSize(name, sizeBytes)
  const last = derivation('parked', { after: names, features: ['gpu'], sources: ['source'] })
  const atMs = dice.between(8_000, 30_000)
  const wire = requestWire('parked', [...names.map((name) => derivation(name)), last], {
    wanted: ['parked'],
    waitLimitMs: MONTH_MS,
    submittedAtWall: SIM_WALL_MS + atMs,
  })
  return { wire, atMs, cancelAtMs: undefined, isImpossible: true }
}

/** Returns a request for one `echo`. */
export function smallPlan(dice: Dice, contents: Contents, atMs: number): DiskPlan {
  contents.setSize('small', 10)
  const wire = requestWire('small', [derivation('small')], { submittedAtWall: SIM_WALL_MS + atMs })
  return enter({ wire, atMs, cancelAtMs: undefined, isImpossible: false }, false, contents, dice)
}

/** Gives the request its client, and that client's sources. */
function enter(plan: Plan, isDetached: boolean, contents: Contents, dice: Dice): DiskPlan {
  const name = isDetached ? 'laptop' : 'desk'
  const withSources = (one: Derivation): Derivation => {
    const source = `source of ${one.name} on ${name}`
    contents.setSize(source, dice.between(3, SOURCE_BYTES_MAX))
    const inputs = Object.entries(one.inputs).map(([variable, input]) => [
      variable,
      input.kind === 'entry' ? { ...input, entry: contents.entryOf(source, '') } : input,
    ])
    return { ...one, inputs: Object.fromEntries(inputs) }
  }
  const { graph, takesCopy } = plan.wire
  const wire = {
    ...plan.wire,
    entry: { name, peerId: peerOf(`${name} 1`) },
    takesCopy: takesCopy === true && !isDetached,
    graph: { ...graph, derivations: graph.derivations.map(withSources) },
  }
  return { ...plan, wire, isDetached, isInParts: false }
}
