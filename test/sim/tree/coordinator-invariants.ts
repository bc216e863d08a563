/** Invariants of one node's requests, jobs and journal. tree-invariants.ts has those between nodes. */
import type { Digest } from '../../../src/wire/core/digest.ts'
import type { JournalRecord } from '../../../src/wire/work/journal-records.ts'
import type { Userland } from '../../../src/wire/jobs/environment.ts'
import { hasPrivateResult } from '../../../src/scheduler/state/credentials.ts'
import {
  isStepUnfinished,
  isAttemptLive,
  executingNodeOf,
  type OpenRequestState,
  type Job,
  type Request,
  type Step,
} from '../../../src/scheduler/state/model.ts'
import { REPLICATION_WAIT_MS_MAX } from '../../../src/scheduler/plan/output-replication.ts'
import { Scheduler } from '../../../src/scheduler/scheduler.ts'
import type { TreeSimulation } from './tree-simulation.ts'

/** Maximum number of verification builds of a simulated derivation. */
const VOTES_MAX = 3

/** Checks, after each event, the open jobs, the table of leases, and that no result of a revoked node is in use. */
export function checkState(sim: TreeSimulation, scheduler: Scheduler): void {
  for (const jobs of scheduler.state.openJobs.values())
    for (const job of jobs) checkJob(sim, scheduler, job)
  checkTrust(sim, scheduler.state)
  checkLeases(sim, scheduler.state)
}

/** Checks that the lease table lists exactly the live attempts, each under its node. */
function checkLeases(sim: TreeSimulation, { openJobs, leases }: Scheduler['state']): void {
  let extra = 0
  for (const held of leases.values()) extra += held.size
  for (const jobs of openJobs.values())
    for (const job of jobs)
      for (const attempt of job.attempts) {
        if (!isAttemptLive(attempt) || attempt.inSlot !== undefined) continue
        extra -= 1
        sim.check(
          leases.get(attempt.node.peerId)?.has(attempt) === true,
          () => `${attempt.id} is not listed`,
        )
      }
  sim.check(extra === 0, () => `${extra} attempts are listed as leases, and have none`)
}

/** Checks that no active request uses a revoked node's result. Fetches are exempt. */
function checkTrust(sim: TreeSimulation, { requests, nodeFacts }: Scheduler['state']): void {
  if (nodeFacts.revoked.size === 0) return
  for (const { state, steps, wire } of requests.values())
    for (const { phase, builtBy, derivation } of state === 'active' ? steps.values() : [])
      for (const { by, atWall } of phase === 'done' && derivation.fetch === undefined
        ? builtBy
        : [])
        sim.check(
          atWall < (nodeFacts.revoked.get(by)?.sinceWall ?? Infinity),
          () => `${wire.id} has ${derivation.name} of a node that was revoked`,
        )
}

/** Returns the digests of the request's finished, wanted outputs. */
export function wantedBlobs(request: Request): Digest[] {
  const digests: Digest[] = []
  for (const { isWanted, outputs } of request.steps.values())
    for (const entry of isWanted ? Object.values(outputs ?? {}) : [])
      if (entry.kind !== 'symlink') digests.push(entry.digest)
  return digests
}

/**
 * Checks that a fully built request finishes once it has two replicas, no other store exists, or a timeout passes, and
 * that replicas are never overcounted.
 */
export class StoringWatch {
  readonly #sim: TreeSimulation
  readonly #sinceMs = new Map<string, number>()

  constructor(sim: TreeSimulation) {
    this.#sim = sim
  }

  /** Runs the check; called after each event. */
  look(scheduler: Scheduler): void {
    const nowMs = this.#sim.clock.nowMs()
    for (const {
      wire,
      state,
      unsettledCount,
      unagreed,
      failedCount,
      inParts,
    } of scheduler.state.requests.values()) {
      if (unsettledCount + unagreed.size > 0 || failedCount > 0 || inParts?.isOpen === true)
        this.#sinceMs.delete(wire.id)
      else if (!this.#sinceMs.has(wire.id)) this.#sinceMs.set(wire.id, nowMs)
      else if (state === 'active')
        this.#sim.check(
          nowMs - (this.#sinceMs.get(wire.id) ?? nowMs) <= REPLICATION_WAIT_MS_MAX,
          () => `${wire.id} waits for its replicas for more than ${REPLICATION_WAIT_MS_MAX} ms`,
        )
    }
  }

  onClosed(scheduler: Scheduler, fact: Extract<JournalRecord, { type: 'closed' }>): void {
    const request = scheduler.state.requests.get(fact.request)
    if (fact.state !== 'done' || request === undefined) return
    if (request.inParts !== undefined && fact.replicas === undefined) return
    const digests = wantedBlobs(request)
    const isStore = (peerId: string): boolean => this.#sim.machineBy(peerId)?.spec.isStore === true
    const copies = digests.map(
      (digest) =>
        (this.#sim.blobs?.places.everAt(digest)?.filter(isStore).length ?? Infinity) +
        Number(request.takesCopy),
    )
    const replicas = fact.replicas ?? 0
    this.#sim.check(
      replicas <= Math.min(2, ...copies),
      () => `${fact.request} claims ${replicas} replicas, the fewest are ${Math.min(...copies)}`,
    )
    const waitedMs =
      this.#sim.clock.nowMs() - (this.#sinceMs.get(fact.request) ?? this.#sim.clock.nowMs())
    const lacking = [...request.steps.values()].filter(
      ({ isWanted, stores }) => isWanted && stores.size + Number(request.takesCopy) < 2,
    )
    const hasOther = [...scheduler.nodes.values()].some(
      ({ connected, record, peerId, told }) =>
        connected &&
        record.roles.includes('store') &&
        told.state !== 'full' &&
        lacking.some(({ stores }) => !stores.has(peerId)),
    )
    this.#sim.check(
      replicas >= 2 || waitedMs >= REPLICATION_WAIT_MS_MAX || !hasOther,
      () =>
        `${fact.request} is done with ${replicas} replicas after ${waitedMs} ms, though another store is there`,
    )
  }
}

function checkJob(sim: TreeSimulation, scheduler: Scheduler, job: Job): void {
  const live = job.attempts.filter(isAttemptLive)
  // The request that wanted verification may have left since the builds started.
  sim.check(
    live.length <= (sim.isCompared ? VOTES_MAX : 1),
    () => `${job.id} has ${live.length} live attempts`,
  )
  // A relay stands for an unknown machine, until it reports which one runs the attempt.
  const builders = live
    .map(executingNodeOf)
    .flatMap(({ peerId, name }) => (sim.isParent(name) ? [] : peerId))
  sim.check(new Set(builders).size === builders.length, () => `${job.id} runs twice on one node`)
  sim.check(
    new Set(job.votes.map(({ node }) => node.peerId)).size === job.votes.length,
    () => `${job.id} has two votes of one node`,
  )
  sim.check(
    new Set(job.votes.map(({ action }) => action)).size <= 1,
    () => `${job.id} compares different actions`,
  )
  sim.check(
    (job.phase === 'leased') === live.length > 0,
    () => `${job.id} is ${job.phase} with ${live.length} live attempts`,
  )
  sim.check(
    live.length > 0 || job.waiters.size > 0,
    () => `${job.id} is ${job.phase}, though nobody waits for it`,
  )
  for (const attempt of live) {
    const lease = scheduler.state.attempts.get(attempt.inSlot ?? '') ?? attempt
    const node = scheduler.nodes.get(lease.node.peerId)
    sim.check(
      node === undefined || node.attempts.has(lease),
      () => `${attempt.id} has no reservation on ${attempt.node.name}`,
    )
  }
  for (const step of job.waiters) {
    sim.check(
      step.job === job && step.phase === 'open',
      () => `${step.id} is ${step.phase} and waits at ${job.id}`,
    )
    sim.check(
      namesOf(step) === job.credentials.join() &&
        hasPrivateResult(step.derivation) === job.isPrivate,
      () =>
        `${step.id} uses the secrets (${namesOf(step)}) and waits at ${job.id}, which is given (${job.credentials.join()})`,
    )
  }
  sim.check(
    !job.isPrivate || new Set([...job.shownBy].map(({ request }) => request)).size <= 1,
    () => `${job.id} is for one request alone, and several have it`,
  )
}

const namesOf = ({ derivation }: Step): string =>
  [...(derivation.run.credentials ?? [])].toSorted().join()

/** Checks that each private step was built for its own request, and was not a cache hit. */
export function checkSecrets(sim: TreeSimulation, request: Request): void {
  for (const { phase, derivation, cached, action, job, earlier } of request.steps.values())
    if (phase === 'done' && hasPrivateResult(derivation))
      sim.check(
        !cached &&
          [job, ...earlier].some((run) =>
            run?.attempts.some((attempt) => attempt.state === 'done' && attempt.action === action),
          ),
        `${request.wire.id} did not build ${derivation.name} itself`,
      )
}

/** Checks that a step's outputs never change without a notice. */
export function checkHistory(sim: TreeSimulation, facts: readonly JournalRecord[]): void {
  const pins = new Map<string, string>()
  for (const [at, fact] of facts.entries()) {
    // A `distrusted` record serves as the notice for its steps.
    if (fact.type === 'distrusted' && fact.isRebuilt)
      for (const { name } of fact.derivations) pins.delete(`${fact.request} ${name}`)
    if (fact.type === 'retried' && fact.rebind)
      for (const step of [...pins.keys()])
        if (step.startsWith(`${fact.request} `)) pins.delete(step)
    if (fact.type !== 'pinned') continue
    const step = `${fact.request} ${fact.derivation}`
    const outputs = JSON.stringify(fact.outputs)
    const before = pins.get(step)
    pins.set(step, outputs)
    if (before === undefined || before === outputs) continue
    const next = facts[at + 1]
    sim.check(
      next?.type === 'noticed' && next.request === fact.request,
      `${step} got other outputs without a notice`,
    )
  }
}

/** Checks an open request's counters against its steps. */
export function checkTally(
  sim: TreeSimulation,
  request: Request,
  { sums, unfinished }: OpenRequestState,
): void {
  const steps = [...request.steps.values()]
  const countOf = (is: (step: Step) => boolean): number => steps.filter(is).length
  const kept = [sums.built, sums.cached, sums.failed, sums.cancelled, unfinished.size].join()
  const counted = [
    countOf(({ phase, cached }) => phase === 'done' && !cached),
    countOf(({ phase, cached }) => phase === 'done' && cached),
    countOf(({ phase }) => phase === 'failed'),
    countOf(({ phase }) => phase === 'cancelled' || phase === 'skipped'),
    countOf(isStepUnfinished),
  ].join()
  sim.check(kept === counted, `${request.wire.id} keeps the counts ${kept}, and has ${counted}`)
}

/** Checks that a request never mixes two userlands of one system, except in independent steps. */
export function checkUserlands(sim: TreeSimulation, request: Request): void {
  const seen = new Map<string, Userland>()
  for (const step of request.steps.values()) {
    const made =
      step.phase === 'done' && step.action !== undefined && !step.isIndependent
        ? sim.history.userlands.get(step.action)
        : undefined
    if (made === undefined || made.userland === null) continue
    const { system, userland } = made
    const before = seen.get(system) ?? userland
    sim.check(
      before.base === userland.base,
      `${request.wire.id} mixes two userlands of ${system}: ${step.derivation.name} has another base`,
    )
    for (const [tool, digest] of Object.entries(userland.tools))
      sim.check(
        !(tool in before.tools) || before.tools[tool] === digest,
        `${request.wire.id} mixes two userlands of ${system}: ${step.derivation.name} has another ${tool}`,
      )
    seen.set(system, { base: before.base, tools: { ...before.tools, ...userland.tools } })
  }
}

/** Checks that replaying the journal reproduces the live state. */
export function checkReplay(
  sim: { check(holds: boolean, message: string): void },
  scheduler: Scheduler,
  facts: readonly JournalRecord[],
  { isCompacted = false } = {},
): void {
  const replayed = new Scheduler({ selfId: '', providersOf: () => [] })
  for (const fact of facts) replayed.replay(fact)
  const [lived, anew] = [durableState(scheduler), durableState(replayed)]
  // A compacted journal has fewer records.
  if (isCompacted) for (const lines of [lived, anew]) delete lines['factSeq']
  for (const [name, value] of Object.entries(lived))
    sim.check(value === anew[name], `${name} is ${value} as lived, and ${anew[name]} as replayed`)
  for (const name of Object.keys(anew))
    sim.check(name in lived, `${name} is there only as replayed`)
}

function durableState(scheduler: Scheduler): Record<string, string> {
  const { state } = scheduler
  const lines: Record<string, string> = {
    counts: stable([
      state.epoch,
      state.finishedWeight,
      [...state.finished].map(({ wire }) => wire.id),
    ]),
    factSeq: String(state.factSeq),
    learnt: stable([...state.estimates.snapshot()]),
    paths: stable(state.paths.all()),
    privatePaths: stable([...state.privatePaths.records(0)]),
    open: stable(
      [...state.openJobs]
        .filter(([, [job]]) => job?.slot === undefined)
        .map(([key, jobs]) => [key, [...jobs].map(({ id }) => id)]),
    ),
  }
  for (const [id, request] of state.requests) {
    const { bindings, bytes, notices, unsettledCount, failedCount } = request
    lines[id] = stable([
      request.replicasAtEnd ?? null,
      request.takesCopy,
      request.state,
      [...bindings],
      bytes,
      notices,
      unsettledCount,
      failedCount,
      request.inParts && [request.inParts.isOpen, request.inParts.partIds, request.inParts.sums],
    ])
    for (const step of request.steps.values())
      lines[step.id] = stable([
        step.phase,
        step.job?.id,
        step.earlier.map((job) => job.id),
        step.outputs,
        step.replacedInputs,
        step.rewinds,
        step.rebuild,
        [...step.stores],
        step.hasDiverged,
        step.agreed,
        step.builtBy,
        step.distrust ?? null,
        step.cached,
        step.failure,
      ])
  }
  for (const [id, job] of state.jobs) {
    // A slot is durable only once it has been granted.
    if (job.slot !== undefined && job.attempts.length === 0) continue
    // The lookup phase is not durable.
    const phase = job.phase === 'lookup' ? 'waiting' : job.phase
    const attempts = job.attempts.map((attempt) => [
      attempt.id,
      isAttemptLive(attempt) ? 'live' : attempt.state,
      attempt.error,
    ])
    const waiters = [...job.waiters].map((step) => step.id)
    const shownBy = [...job.shownBy].map((step) => step.id)
    lines[id] = stable([
      phase,
      job.rebuild,
      job.infraFailures,
      [...job.avoid],
      job.votesWanted,
      job.votes,
      waiters,
      shownBy,
      attempts,
    ])
  }
  return lines
}

/** Serializes to JSON with sorted keys. */
function stable(value: unknown): string {
  return JSON.stringify(value, (_, inner: unknown) =>
    typeof inner === 'object' && inner !== null && !Array.isArray(inner)
      ? Object.fromEntries(Object.entries(inner).toSorted(([a], [b]) => (a < b ? -1 : 1)))
      : inner,
  )
}

/** Reports whether the only pending deadlines are for forgetting offline nodes. */
export function isQuiet(scheduler: Scheduler, nowMs: number): boolean {
  const { revoked } = scheduler.state.nodeFacts
  const isLeaving = [...scheduler.nodes.values()].some(
    ({ connected, peerId }) => !connected && revoked.has(peerId),
  )
  const dueMs = (scheduler.nextDeadlineMs() ?? Number.POSITIVE_INFINITY) - nowMs
  return dueMs > (isLeaving ? 0 : 24 * 3600_000)
}
