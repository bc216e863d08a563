/** Invariants of the tree simulation, checked after each event, on each message, and at the end. */
import type { Digest } from '../../../src/wire/core/digest.ts'
import type { ActionResult } from '../../../src/wire/jobs/result.ts'
import type { DesiredStateMessage, Lease } from '../../../src/wire/work/work-messages.ts'
import { isAttemptLive, type Request, type Step } from '../../../src/scheduler/state/model.ts'
import type { NodeEntry } from '../../../src/scheduler/state/node-entry.ts'
import type { Scheduler } from '../../../src/scheduler/scheduler.ts'
import { behaviourOf, SLOW_MS } from '../sim-worker.ts'
import type { Machine } from './machine.ts'
import type { TreeSimulation } from './tree-simulation.ts'

/** Checks that jobs agree with their attempts, and that allocations match live attempts and fit their nodes. */
export function checkNode(sim: TreeSimulation, machine: Machine, scheduler: Scheduler): void {
  for (const jobs of scheduler.state.openJobs.values())
    for (const job of jobs) {
      const live = job.attempts.filter(isAttemptLive)
      sim.check(
        (job.phase === 'leased') === live.length > 0,
        () => `${machine.name}: ${job.id} is ${job.phase} with ${live.length} live attempts`,
      )
      for (const step of job.waiters)
        sim.check(
          step.job === job && step.phase === 'open',
          () => `${machine.name}: ${step.id} is ${step.phase} and waits at ${job.id}`,
        )
    }
  for (const node of scheduler.nodes.values()) checkReservations(sim, machine, node)
}

function checkReservations(sim: TreeSimulation, machine: Machine, node: NodeEntry): void {
  let cpus = 0
  let memoryBytes = 0
  for (const attempt of node.attempts) {
    cpus += attempt.allotted
    memoryBytes += attempt.memoryBytes
  }
  for (const { reserved } of node.relayed.values()) {
    cpus += reserved.cpus
    memoryBytes += reserved.memoryBytes
  }
  const { allocated, record } = node
  const where = (): string => `${machine.name} of ${record.name}`
  sim.check(
    allocated.cpus === cpus && allocated.memoryBytes === memoryBytes,
    () => `${where()}: ${allocated.cpus} cpus allocated, what it holds has ${cpus}`,
  )
  const builds = sim.machineBy(node.peerId)?.spec.builds
  if (builds === undefined || builds.isLiar) return
  // A relay's grants run anywhere in its subtree, even while it temporarily has no children.
  if (node.peerId !== machine.peerId && sim.isParent(node.record.name)) return
  sim.check(
    allocated.cpus <= builds.cpus && allocated.memoryBytes <= builds.memoryBytes,
    () =>
      `${where()}: ${allocated.cpus} of ${builds.cpus} cpus and ${allocated.memoryBytes} of ${builds.memoryBytes} bytes allocated`,
  )
}

/** A global history of the run, which survives node crashes. */
export class History {
  readonly #sim: TreeSimulation
  readonly #isCalm: boolean
  /** Boot id by granting node and epoch. */
  readonly #lives = new Map<string, string>()
  /** The nodes that started each attempt. */
  readonly #begun = new Map<string, Set<string>>()
  /** Committed results by coordinator and action. */
  readonly #commits = new Map<string, ActionResult>()
  readonly #builds = new Map<string, number>()
  buildCount = 0
  rebuildCount = 0
  readonly #peaks = new Map<string, number>()

  constructor(sim: TreeSimulation, isCalm: boolean) {
    this.#sim = sim
    this.#isCalm = isCalm
  }

  onKill(machine: Machine): void {
    this.#peaks.delete(machine.name)
  }

  /** Forgets the epochs and results of a node that was restored from backup. */
  onRestore({ peerId }: Machine): void {
    for (const known of [this.#lives, this.#commits])
      for (const key of known.keys()) if (key.startsWith(`${peerId} `)) known.delete(key)
  }

  /** Checks that a message depends only on synced records, and that no two process runs share an epoch. */
  onDesired(granter: Machine, peerId: string, message: DesiredStateMessage): void {
    const { disk, boot } = granter
    const epoch = `${granter.peerId} ${message.epoch}`
    const life = this.#lives.get(epoch) ?? boot
    this.#lives.set(epoch, life)
    this.#sim.check(
      life === boot,
      () => `${granter.name} grants under epoch ${message.epoch} again`,
    )
    const scheduler = granter.process?.driver.scheduler
    const { attempts } = scheduler?.state ?? {}
    this.#checkNesting(granter, scheduler?.leaseUntilMs, message)
    for (const { attempt } of message.grants)
      this.#sim.check(
        attempts?.has(attempt) !== true || disk.granted.has(attempt),
        () => `${granter.name}: the grant of ${attempt} left before it was durable`,
      )
    for (const attempt of message.ack)
      this.#sim.check(
        attempts?.has(attempt) !== true ||
          disk.ended.has(attempt) ||
          attempts.get(attempt)?.node.peerId !== peerId,
        () => `${granter.name}: ${attempt} was acknowledged before its end was durable`,
      )
  }

  /** Checks that a relayed lease ends no later than the relay's own lease. */
  #checkNesting(
    granter: Machine,
    untilMs: number | undefined,
    { grants, leaseMs = 0 }: DesiredStateMessage,
  ): void {
    const { attempts } = granter.process?.driver.scheduler.state ?? {}
    // An upper bound: the receiver counts from when it sent its report.
    const endMs = this.#sim.clock.nowMs() + leaseMs
    for (const { attempt } of grants)
      this.#sim.check(
        attempts?.has(attempt) === true || untilMs === undefined || endMs <= untilMs,
        () => `${granter.name} passes ${attempt} on until ${endMs}, and has it until ${untilMs}`,
      )
  }

  onBegin(machine: Machine, lease: Lease): void {
    const where = this.#begun.get(lease.attempt) ?? new Set()
    this.#begun.set(lease.attempt, where.add(machine.peerId))
    this.#sim.check(
      where.size === 1,
      () => `${lease.attempt} was begun on ${where.size} nodes, the last one is ${machine.name}`,
    )
  }

  someAttemptOfOthers(machine: Machine): string | undefined {
    const others = [...this.#begun].filter(([, where]) => !where.has(machine.peerId))
    return others.length === 0 ? undefined : this.#sim.dice.pick(others)[0]
  }

  /** Checks that the machine is not overcommitted. */
  onTaken(machine: Machine): void {
    const { builds } = machine.spec
    if (builds === undefined || builds.isLiar) return
    let cpus = 0
    let memoryBytes = 0
    for (const run of machine.process?.children.builder?.running.values() ?? []) {
      if (run.lease.mirror !== undefined) continue
      cpus += run.cpus
      memoryBytes += run.lease.memoryBytes
    }
    this.#sim.check(
      cpus <= builds.cpus && memoryBytes <= builds.memoryBytes,
      () =>
        `${machine.name} runs ${cpus} cpus and ${memoryBytes} bytes at once, it has ${builds.cpus} and ${builds.memoryBytes}`,
    )
  }

  onBuilt(machine: Machine, lease: Lease, _result: ActionResult): void {
    this.buildCount += 1
    // Jobs with credentials are built once per request.
    if (lease.credentials !== undefined) return
    const build = `${lease.jobKey} with ${JSON.stringify(lease.userland)}`
    const count = (this.#builds.get(build) ?? 0) + 1
    this.#builds.set(build, count)
    if (count > 1) this.rebuildCount += 1
    this.#sim.check(
      !this.#isCalm || count === 1,
      () =>
        `${lease.name} (${lease.jobKey}) was built ${count} times, the last time on ${machine.name}, though nobody who builds was lost`,
    )
  }

  /** Checks that a coordinator never commits two different results for one action. */
  onCommit(machine: Machine, result: ActionResult): void {
    const key = `${machine.peerId} ${result.action}`
    const before = this.#commits.get(key)
    this.#commits.set(key, result)
    const { scheduler } = machine.process?.driver ?? {}
    if (before === undefined || scheduler === undefined) return
    if (outputsOf(before) === outputsOf(result)) return
    const hasLostBefore = [...scheduler.state.steps.values()].some(
      ({ action, hasDiverged, rewinds }) =>
        action === result.action && (hasDiverged || rewinds > 0),
    )
    this.#sim.check(
      hasLostBefore || this.#sim.hasLiars || isRandom(scheduler, result.jobKey),
      () => `${machine.name} committed two different results of ${result.action}`,
    )
  }
}

const outputsOf = ({ outputs }: ActionResult): string => JSON.stringify(outputs)

function isRandom(scheduler: Scheduler, key: Digest): boolean {
  return [...scheduler.state.steps.values()].some(
    (step) => step.key === key && behaviourOfStep(step) === 'random',
  )
}

interface Expected {
  readonly isImpossible: boolean
  readonly hasCancelled: boolean
  /** Whether a partition gave the request two coordinators. */
  readonly hasDouble: boolean
  /** Whether the request and those beside it may have exceeded a store. */
  readonly isTooLarge?: boolean
}

export function checkEnd(sim: TreeSimulation, request: Request, expected: Expected): void {
  const { id, noWait } = request.wire
  const steps = [...request.steps.values()]
  const phases = (): string =>
    steps.map((step) => `${step.derivation.name} ${step.phase}`).join(', ')
  switch (request.state) {
    case 'active':
      sim.check(false, () => `${id} has not ended: ${phases()}`)
      return
    case 'cancelled':
      sim.check(
        expected.hasCancelled || expected.hasDouble,
        `${id} is cancelled, and nobody cancelled it`,
      )
      return
    case 'done':
      sim.check(
        steps.every((step) => step.phase === 'done' && step.outputs !== undefined),
        () => `${id} is done: ${phases()}`,
      )
      sim.check(
        steps.every((step) => behaviourOfStep(step) !== 'fail'),
        `${id} is done, though one of it always fails`,
      )
      return
    case 'failed': {
      const failed = steps.filter((step) => step.phase === 'failed')
      sim.check(failed.length > 0, () => `${id} has failed without a failure: ${phases()}`)
      for (const step of failed) checkReason(sim, step, expected, noWait)
    }
  }
}

/** Checks that the step's error code matches a real cause. */
function checkReason(
  sim: TreeSimulation,
  step: Step,
  { isImpossible, isTooLarge = false }: Expected,
  noWait: boolean,
): void {
  const code = step.failure?.code ?? ''
  const behaviour = behaviourOfStep(step)
  const isEventful = sim.mood === 'rough'
  const isTrue: Record<string, boolean> = {
    MESH0401: behaviour === 'fail',
    MESH0402: behaviour === 'slow' && step.derivation.run.timeoutMs < 4 * SLOW_MS,
    MESH0301: isImpossible || (noWait && isEventful),
    MESH0302: step.request.wire.waitLimitMs !== undefined,
    MESH0503: isTooLarge,
    MESH0505: isEventful,
    MESH0506: isEventful,
    MESH0507: isEventful,
  }
  sim.check(
    isTrue[code] === true,
    () =>
      `${step.request.wire.id} ${step.derivation.name} (${behaviour}) failed with ${code}: ${step.failure?.message}`,
  )
}

interface Rest {
  /** Whether jobs are expected to be waiting at this node. */
  readonly isWaiting: boolean
  /** Whether the node has no configured root above it, so that it keeps leases from vanished coordinators. */
  readonly isHeadless: boolean
}

/** Checks that an idle node has no attempts, outcomes, reservations or leases left. */
export function checkRest(
  sim: TreeSimulation,
  machine: Machine,
  { isWaiting, isHeadless }: Rest,
): void {
  const { name, process } = machine
  if (process === undefined) {
    sim.check(false, `${name} is not there`)
    return
  }
  const { builder } = process.children
  const { scheduler } = process.driver
  const passedOn = [...scheduler.relayed]
  const rest: Record<string, number> = {
    'attempts that run': builder?.running.size ?? 0,
    'leases that are passed on': passedOn.filter(({ finished }) => finished === undefined).length,
    'requests that wait to be handed over': machine.disk.outbox.size,
    ...(isHeadless
      ? {}
      : {
          'outcomes that are kept': builder?.finished.size ?? 0,
          'outcomes of others that are kept': passedOn.length,
        }),
    ...(isWaiting
      ? {}
      : {
          queues: [...scheduler.queues.all].length,
          'open jobs': scheduler.state.openJobs.size,
        }),
  }
  for (const [what, count] of Object.entries(rest))
    sim.check(count === 0, () => `${name} has ${count} ${what} at rest`)
  for (const { attempts, allocated, record } of scheduler.nodes.values())
    sim.check(
      attempts.size === 0 && allocated.cpus === 0,
      () => `${name} has reservations on ${record.name} at rest`,
    )
}

function behaviourOfStep(step: Step): string {
  return behaviourOf({ argv: [step.derivation.builder, ...step.derivation.args] })
}
