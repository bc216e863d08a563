/** Fault injection for the tree simulation. */
import { graphOf } from '../../../src/scheduler/state/make-request.ts'
import { otherEnvironment } from '../workload.ts'
import type { Machine } from './machine.ts'
import type { TreeSimulation } from './tree-simulation.ts'

/** Selector of the nodes that simulations drain. */
export const DRAINED = 'n1*'

/** Maximum downtime in a gentle fault, short enough for nodes to reconnect before any timeout. */
const GENTLE_AWAY_MS = 2_500

/** Injects one fault that must not lose a build: a short non-worker restart, a broken link or a clock jump. */
export function gentleTrouble(sim: TreeSimulation): void {
  const { dice, network } = sim
  const inner = dice.pick(sim.machines.filter(({ spec }) => spec.builds === undefined))
  dice.pick([
    () => restart(sim, inner, dice.between(100, GENTLE_AWAY_MS)),
    () => network.breakOne(),
    () => jumpClock(sim, dice.pick(sim.machines)),
  ])()
}

export function trouble(sim: TreeSimulation): void {
  const { dice, network } = sim
  if (sim.hasLosses && dice.chance(0.5)) return loss(sim)
  const machine = dice.pick(sim.machines)
  const other = dice.pick(sim.machines)
  dice.pick([
    () => restart(sim, machine, dice.between(100, 25_000)),
    () => restart(sim, machine, dice.between(100, 3_000)),
    () => restart(sim, dice.pick(sim.machines.slice(0, 3)), dice.between(100, 40_000)),
    () => network.breakOne(),
    () => network.breakOne(),
    () => jumpClock(sim, machine),
    () => cut(sim, machine, other, dice.between(500, 45_000), dice.chance(0.5)),
    () => isolate(sim, dice.between(1_000, 50_000)),
    () => loseDisk(sim, machine),
    () => {
      machine.isDraining = !machine.isDraining
    },
    () => {
      const cpus = machine.spec.builds?.cpus ?? 0
      if (cpus > 0) machine.cpus = dice.between(1, cpus)
    },
    () => drain(sim, machine),
  ])()
}

function loss(sim: TreeSimulation): void {
  const { dice, blobs, root, workers } = sim
  const worker = dice.pick(workers)
  dice.pick([
    () => blobs?.loseSome(),
    () => blobs?.loseSome(),
    () => reportLostOutput(sim),
    // A client leaves without downloading its outputs.
    () => root?.driver.apply({ type: 'left', request: dice.pick(sim.clients).plan.wire.id }),
    () => revoke(sim, worker),
    () => revoke(sim, worker),
    () => changeUserland(sim, worker, workers.length),
    ...(sim.isNix ? [() => root && sim.storePaths.uploadLocal(root)] : []),
  ])()
}

/** A client reports that it cannot download an output of a finished request. */
function reportLostOutput({ root, dice }: TreeSimulation): void {
  const finished = [...(root?.driver.scheduler.state.finished ?? [])]
  const done = finished.filter(({ state }) => state === 'done')
  if (done.length === 0) return
  const request = dice.pick(done)
  const derivation = dice.pick(graphOf(request).wanted)
  root?.driver.apply({ type: 'lost', request: request.wire.id, derivation })
}

/** Revokes a worker, possibly retroactively. It comes back with a new identity and its blobs. */
function revoke(sim: TreeSimulation, machine: Machine): void {
  const { dice, clock } = sim
  const { peerId, name } = machine
  if (machine.process === undefined) return
  sim.trace(() => `revoke ${name}`)
  const revocation = {
    type: 'revoked',
    node: { peerId, name },
    by: 'operator',
    sinceWall: dice.chance(0.3) ? 0 : clock.wallMs() - dice.between(0, 20_000),
    rebuild: dice.chance(0.5),
  } as const
  sim.revocations.push(revocation)
  replaceIdentity(sim, machine)
  sim.blobs?.places.rename(peerId, machine.peerId)
  for (const { process } of sim.machines) process?.driver.apply(revocation)
}

/** Restarts a worker with other tools or another base system, which it has until the faults stop. */
function changeUserland(sim: TreeSimulation, machine: Machine, workerCount: number): void {
  if (sim.isCompared) return
  machine.otherEnvironment = otherEnvironment(sim.dice, workerCount)
  restart(sim, machine, sim.dice.between(100, 25_000))
}

export function restart(sim: TreeSimulation, machine: Machine, awayMs: number): void {
  if (machine.process === undefined) return
  sim.kill(machine)
  sim.clock.setTimer(awayMs, () => sim.start(machine))
}

/** Moves the machine's wall clock an hour forwards or backwards. */
function jumpClock(sim: TreeSimulation, machine: Machine): void {
  sim.trace(() => `clock of ${machine.name} jumps`)
  machine.wallSkewMs += sim.dice.pick([-3_600_000, 3_600_000])
}

export function cut(
  sim: TreeSimulation,
  a: Machine,
  b: Machine,
  ms: number,
  isBoth: boolean,
): void {
  const { network, clock } = sim
  if (a === b) return
  sim.trace(() => `cut ${a.name} ${isBoth ? 'and' : 'to'} ${b.name}`)
  network.cut(a, b)
  if (isBoth) network.cut(b, a)
  clock.setTimer(ms, () => {
    network.heal(a, b)
    network.heal(b, a)
  })
}

/** Partitions a random subset of the machines from the rest. */
export function isolate(sim: TreeSimulation, ms: number): void {
  const { dice, clock, network, machines } = sim
  const inside = machines.filter(() => dice.chance(0.4))
  sim.trace(() => `isolate ${inside.map(({ name }) => name).join()}`)
  const pairs: [Machine, Machine][] = []
  for (const a of inside)
    for (const b of machines) if (!inside.includes(b)) pairs.push([a, b], [b, a])
  for (const [a, b] of pairs) network.cut(a, b)
  clock.setTimer(ms, () => {
    for (const [a, b] of pairs) network.heal(a, b)
  })
}

/** Wipes the machine's disk and restarts it with a new identity. */
function loseDisk(sim: TreeSimulation, machine: Machine): void {
  if (machine.process === undefined || !sim.dice.chance(0.5)) return
  if (sim.needsRoot && machine.process === sim.root) return
  machine.hasVanished = true
  sim.blobs?.places.wipe(machine.peerId)
  replaceIdentity(sim, machine)
}

function replaceIdentity(sim: TreeSimulation, machine: Machine): void {
  const requests = machine.process?.driver.scheduler.state.requests.keys() ?? []
  const known = new Set([...requests, ...machine.disk.outbox.keys()])
  sim.kill(machine)
  sim.trace(() => `${machine.name} loses its disk`)
  machine.loseDisk()
  sim.forgot(machine, (id) => known.has(id))
  sim.clock.setTimer(sim.dice.between(1_000, 20_000), () => sim.start(machine))
}

/** Backs up a node, restarts it twice, then restores the backup. Its clock may be set back. */
export function restore(sim: TreeSimulation, machine: Machine): void {
  const { dice, clock } = sim
  const { peerId } = machine
  const backup = machine.disk.copy()
  for (const atMs of [dice.between(0, 2_000), dice.between(5_000, 8_000)])
    clock.setTimer(atMs, () => restart(sim, machine, dice.between(100, 1_000)))
  clock.setTimer(dice.between(12_000, 20_000), () => {
    if (machine.peerId !== peerId) return
    const requests = machine.process?.driver.scheduler.state.requests.keys() ?? []
    const known = new Set([...requests, ...machine.disk.accepted, ...machine.disk.outbox.keys()])
    sim.kill(machine)
    sim.trace(() => `${machine.name} is restored from a backup`)
    machine.disk = backup
    if (dice.chance(0.5)) machine.wallSkewMs -= 7_200_000
    sim.history.onRestore(machine)
    sim.forgot(machine, (id) => known.has(id))
    clock.setTimer(dice.between(100, 5_000), () => sim.start(machine))
  })
}

/**
 * Fails over to a root that has the journal and the known nodes, but no action cache and another clock. The old leader
 * may first keep running for a while in a partition.
 */
export function failOver(sim: TreeSimulation, root: Machine): void {
  const { dice, clock } = sim
  const silentMs = dice.pick([0, dice.between(1_000, 6_000)])
  for (const other of silentMs === 0 ? [] : sim.machines) cut(sim, root, other, silentMs, true)
  clock.setTimer(silentMs, () => {
    if (root.process === undefined) return
    sim.kill(root)
    sim.trace(() => `${root.name} fails over`)
    root.disk.results.clear()
    root.wallSkewMs = dice.between(-60_000, 60_000)
    clock.setTimer(dice.between(200, 8_000), () => sim.start(root))
  })
}

function drain(sim: TreeSimulation, machine: Machine): void {
  const { dice, clock } = sim
  const { process } = machine
  const deadlineMs = dice.chance(0.5) ? dice.between(1_000, 20_000) : null
  const order = { selector: DRAINED, reason: 'to see', deadlineMs }
  process?.driver.apply({ type: 'lever', lever: { kind: 'drain', order }, by: 'test' })
  clock.setTimer(dice.between(2_000, 20_000), () =>
    machine.process?.driver.apply({
      type: 'lever',
      lever: { kind: 'undrain', selector: DRAINED },
      by: 'test',
    }),
  )
}
