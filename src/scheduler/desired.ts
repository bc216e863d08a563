/**
 * The desired state of a node, as the next message tells it.
 */
import { encoded, makeAction, type Action } from '../wire/jobs/action.ts'
import { DEFAULT_LIMITS, VERIFY_MAX } from '../wire/jobs/derivation.ts'
import { toolOf, type Environment } from '../wire/jobs/environment.ts'
import {
  FEATURE_TREE,
  TOOLS_WANTED_MAX,
  type Lease,
  type Limits,
} from '../wire/work/work-messages.ts'
import type { Ledger } from './state/ledger.ts'
import type { Queues } from './queue/queue.ts'
import type { Allotments } from './plan/allotments.ts'
import type { Drains } from './nodes/drains.ts'
import type { NodeSlots } from './nodes/node-slots.ts'
import type { RelayOrders } from './tree/relay-orders.ts'
import type { ProgramSearch } from './work/program-search.ts'
import type { WaitingClasses } from './tree/waiting-classes.ts'
import { cpuRangeOf } from './state/cpu-range.ts'
import type { Desired, Grant } from './state/events.ts'
import { isLive, isOfEarlierLife, priorityOf, type Attempt, type Job } from './state/model.ts'
import type { NodeEntry } from './state/node-entry.ts'
import { classOf } from './match/requirement-wire.ts'
import { fingerprintOfUserland } from './match/userlands.ts'
import type { Parent } from './tree/parent.ts'
import { programNameOf } from '../wire/jobs/tool-search.ts'

/** Nodes to be avoided that a lease names. */
const AVOID_MAX = 64

interface Parts {
  readonly queues: Queues
  readonly allotments: Allotments
  readonly drains: Drains
  readonly slots: NodeSlots
  readonly relayOrders: RelayOrders
  readonly parent: Parent
  readonly programSearch: ProgramSearch
  readonly waitingClasses: WaitingClasses
}

export class DesiredStates {
  readonly #ledger: Ledger
  readonly #parts: Parts

  constructor(ledger: Ledger, parts: Parts) {
    this.#ledger = ledger
    this.#parts = parts
  }

  /** As far as the facts behind it are synced. Marks the grants as sent in `seq`. */
  of(peerId: string, syncedSeq: number, seq: number): Desired | undefined {
    const node = this.#ledger.nodes.get(peerId)
    // Two lives of this node must not grant under one epoch.
    if (node === undefined || !node.connected || this.#ledger.state.epochSeq > syncedSeq)
      return undefined
    const grants: Grant[] = []
    const limits: { attempt: string; limits: Limits }[] = []
    const tools = new Set<string>()
    const want = (environment: Environment, tool: string): void => {
      if (toolOf(environment, tool) === undefined && tools.size < TOOLS_WANTED_MAX) tools.add(tool)
    }
    for (const attempt of node.attempts) {
      if (!isLive(attempt) || attempt.factSeq > syncedSeq) continue
      const jobLimits = limitsOf(attempt.job)
      if (attempt.confirmed) {
        limits.push({ attempt: attempt.id, limits: jobLimits })
        continue
      }
      // The attempt may have been started below the node already, on behalf of an earlier process of the node or of
      // this scheduler. It is not granted again before that is known.
      if (attempt.boot !== node.boot || isOfEarlierLife(attempt)) continue
      attempt.sentSeq = seq
      const { action, actionBytes } = attempt.unsent ?? encoded(actionOf(attempt))
      attempt.unsent = undefined
      grants.push({
        attempt,
        action,
        actionBytes,
        limits: jobLimits,
        name: nameOf(attempt.job),
        urls: urlsOf(attempt.job),
        terms: node.bundle === undefined ? undefined : this.#termsOf(attempt),
        features: this.#featuresOf(attempt),
        cpusMax: cpusMaxOf(attempt),
      })
    }
    const withTools = node.environments.filter(hasTools)
    for (const { requirement } of this.#parts.queues.all)
      for (const environment of withTools) {
        const { tools: needed, programs, bindings } = requirement
        for (const tool of needed) want(environment, tool)
        for (const tool of programs) want(environment, tool)
        for (const tool of programs) want(environment, programNameOf(tool))
        const bound = bindings.get(environment.system)
        if (bound !== undefined)
          for (const tool of Object.keys(bound.tools)) want(environment, tool)
      }
    const { state } = this.#ledger
    const { relayOrders, parent, programSearch } = this.#parts
    for (const tool of [...parent.tools, ...programSearch.asked])
      for (const environment of withTools) want(environment, tool)
    const isOver = (id: string): boolean | undefined => {
      const attempt = state.attempts.get(id)
      if (attempt === undefined) return undefined
      const isHolder = attempt.node.peerId === node.peerId
      return (!isLive(attempt) || !isHolder) && attempt.factSeq <= syncedSeq
    }
    // An unknown attempt has ended and was forgotten; the facts that say so must be synced as well.
    const isForgotten = state.forgottenSeq <= syncedSeq
    return {
      ackSeq: node.ackSeq,
      epoch: state.epoch,
      grants,
      relayed: relayOrders.grantsFor(node, seq),
      defer(id) {
        const attempt = state.attempts.get(id)
        if (attempt === undefined) relayOrders.defer(id)
        else attempt.sentSeq = 0
      },
      limits: [...limits, ...relayOrders.limitsFor(node)],
      cancel: [...node.running].filter((id) => isOver(id) ?? relayOrders.isOver(id) ?? isForgotten),
      ack: [...node.finished.keys()].filter(
        (id) => isOver(id) ?? relayOrders.isAcknowledged(id) ?? isForgotten,
      ),
      tools: [...tools],
      searches: this.#ledger.searches.of(tools),
      classes: this.#classesFor(node, seq),
      ancestors: parent.ancestors,
      leaseMs: relayOrders.leaseMsFor(node),
      allotments: [...this.#parts.allotments.of(node), ...relayOrders.allotmentsFor(node)],
      drains: this.#parts.drains.toldTo(node, syncedSeq),
      slots: this.#parts.slots.toldTo(node, syncedSeq),
      claims: this.#parts.allotments.claimsBelow(node),
    }
  }

  /** Empty for an attempt from before a restart whose job has no waiter any more. */
  #featuresOf({ job, waitedIn }: Attempt): readonly string[] {
    if (waitedIn !== undefined) return waitedIn.features
    return job.waiters.size === 0 ? [] : this.#parts.queues.requirementOf(job).features
  }

  /** The terms of a lease for a node that passes it on. */
  #termsOf({ job, system, machine, waitedIn }: Attempt): Lease['terms'] {
    if (job.waiters.size === 0) return undefined
    const requirement = waitedIn ?? this.#parts.queues.requirementOf(job)
    let priority = 0
    for (const step of job.waiters) priority = Math.max(priority, priorityOf(step))
    const barred = job.votes.map(({ node }) => node.peerId).slice(0, VERIFY_MAX)
    return {
      host: system,
      machine: machine ?? system,
      features: [...requirement.features],
      cpusMin: requirement.cpusMin,
      cpusMax: requirement.cpusMax,
      priority,
      estimateMs: Math.round(this.#parts.queues.estimateOf(job).durationMs),
      avoid: [...job.avoid].slice(0, AVOID_MAX),
      ...(job.votesWanted > 1 ? { barred } : {}),
      class: classOf(requirement),
    }
  }

  /** The classes that wait, for a node that answers for a subtree; undefined where it knows them. */
  #classesFor(node: NodeEntry, seq: number): Desired['classes'] {
    if (node.version.features?.includes(FEATURE_TREE) !== true) return undefined
    const { waitingClasses } = this.#parts
    const list = waitingClasses.list()
    const { toldClasses } = node
    if (toldClasses?.version === waitingClasses.version) {
      if (toldClasses.seq <= node.heardSeq) return undefined
    } else node.toldClasses = { version: waitingClasses.version, seq }
    return list
  }
}

function actionOf({ userland, job, system, machine, kernel }: Attempt): Action {
  const place = { system, machine, vm: { kernel } }
  return makeAction(job.resolved, place, fingerprintOfUserland(system, userland))
}

/** Builds in an image do not see the programs of the host. */
const hasTools = ({ isolation }: Environment): boolean => isolation !== 'image'

/** Limits are the largest of the waiters'. */
export function limitsOf(job: Job): Limits {
  const { timeoutMs, maxSilentMs, maxLogBytes } = DEFAULT_LIMITS
  if (job.slot?.isRecalled === true)
    return { timeoutMs, maxSilentMs, maxLogBytes, isRecalled: true }
  if (job.waiters.size === 0) return { timeoutMs, maxSilentMs, maxLogBytes }
  const limits: Limits = { timeoutMs: 0, maxSilentMs: 0, maxLogBytes: 0 }
  let mostOutput = 0
  let fatal: readonly string[] | undefined
  for (const { derivation } of job.waiters) {
    const { run } = derivation
    limits.timeoutMs = Math.max(limits.timeoutMs, run.timeoutMs)
    limits.maxSilentMs = Math.max(limits.maxSilentMs, run.maxSilentMs)
    limits.maxLogBytes = Math.max(limits.maxLogBytes, run.maxLogBytes)
    if (run.keepFailed === true) limits.keepFailed = true
    // If a waiter sets no limit, the job has none. A line is fatal only if it is so for all waiters.
    mostOutput = Math.max(mostOutput, run.maxOutputBytes ?? Infinity)
    const own = run.fatal ?? []
    fatal = fatal?.filter((text) => own.includes(text)) ?? own
  }
  if (mostOutput > 0 && mostOutput < Infinity) limits.maxOutputBytes = mostOutput
  if (fatal !== undefined && fatal.length > 0) limits.fatal = [...fatal]
  return limits
}

function nameOf(job: Job): string {
  for (const step of job.waiters) return step.derivation.name
  return ''
}

function urlsOf(job: Job): string[] {
  if (job.resolved.fetch === undefined) return []
  const urls = new Set<string>()
  for (const step of job.waiters) for (const url of step.derivation.fetch?.urls ?? []) urls.add(url)
  return [...urls].slice(0, 16)
}

/** The most processors that the job can use; undefined if it has no waiter any more. */
function cpusMaxOf({ job }: Attempt): number | undefined {
  return job.waiters.size === 0 ? undefined : cpuRangeOf(job).max
}
