/** Recognizes requests that cannot fit into the workers' stores, so that they fail rather than wait or build again. */
import { mayEverStart } from '../match/match.ts'
import { requirementOf } from '../match/requirements.ts'
import { isStore } from '../nodes/stores.ts'
import {
  failureOf,
  holdOf,
  isAttemptLive,
  isStepUnfinished,
  type Attempt,
  type Job,
  type Request,
  type Step,
} from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { RequestFinisher } from './requests.ts'

/** A full node needs up to this time to notice that some of its blobs are no longer needed. */
const FULL_GRACE_MS = 10_000

type Fleet = Pick<SchedulerContext, 'state' | 'isRecovering' | 'downloads'> & {
  readonly nodes: ReadonlyMap<string, NodeEntry>
}

const isWorking = (attempt: Attempt): boolean =>
  isAttemptLive(attempt) && (attempt.state !== 'uploading' || attempt.waitsFor === undefined)

/** Returns the workers if all are connected and idle, so that no job's end can free space. Relays hide their workers. */
function idleWorkersOf(
  { nodes, isRecovering }: Fleet,
  isBusy: (attempt: Attempt) => boolean = isAttemptLive,
): NodeEntry[] | undefined {
  const workers: NodeEntry[] = []
  for (const node of nodes.values()) {
    if (node.bundle !== undefined || node.away !== undefined) return undefined
    if (node.environments.length === 0) continue
    if (!node.connected || node.attempts.values().some(isBusy)) return undefined
    workers.push(node)
  }
  return isRecovering || workers.length === 0 ? undefined : workers
}

/** A full disk may have room again at the next attempt. The stores of all versions name the setting of their quota. */
export const isQuotaError = (error: string): boolean =>
  error.startsWith('MESH0503') && error.includes('store.quota')

/** Whether a job that has lacked space would lack it again: it has failed on every worker, and nothing else runs. */
export const hasNoOtherPlace = (context: SchedulerContext, { avoid }: Job): boolean =>
  idleWorkersOf(context)?.every(({ peerId }) => avoid.has(peerId)) === true

/** Whether the request is a graph that does not wait for new nodes, as under `--standalone`. */
export const isImpatient = ({ wire, inParts }: Request): boolean =>
  wire.noWait && inParts === undefined

const isWaiting = ({ phase, job }: Step): boolean =>
  phase === 'open' && job?.phase === 'waiting' && holdOf(job) === undefined

/** Whether a graph without a wait limit of its own has outputs, built or cached, that the nodes must keep until it ends. */
const holdsSpace = ({ wire, inParts, steps }: Request): boolean =>
  inParts === undefined &&
  wire.waitLimitMs === undefined &&
  steps
    .values()
    .some(
      ({ phase, job }) =>
        phase === 'done' || job?.attempts.some(({ state }) => state === 'done') === true,
    )

/**
 * Returns the only unfinished request, if none of its blobs can be released or moved before its jobs that lack space
 * have stored their outputs.
 */
export function selfBlockedRequestOf(fleet: Fleet): Request | undefined {
  const [request, other] = fleet.state.active
  if (request === undefined || other !== undefined || fleet.downloads.isAnyHeld) return undefined
  if (idleWorkersOf(fleet, isWorking)?.every(({ record }) => isStore(record)) !== true)
    return undefined
  const steps = [...request.steps.values()]
  // Another job may be the last reader of an intermediate output.
  const mayRelease =
    steps.filter(({ phase }) => phase === 'open').length > 1 &&
    steps.some(
      ({ phase, isWanted, dependents }) =>
        phase === 'done' && !isWanted && dependents.some(isStepUnfinished),
    )
  return holdsSpace(request) && !mayRelease ? request : undefined
}

/** Whether a job has lacked space on every worker because of the other outputs of its own request. */
export const isSelfBlocked = (context: SchedulerContext, { avoid }: Job): boolean =>
  selfBlockedRequestOf(context) !== undefined &&
  idleWorkersOf(context, isWorking)?.every(({ peerId }) => avoid.has(peerId)) === true

/** A worker without the role `store` first tries to move its blobs to a store node. */
const staysFull = ({ told, record, isStuck }: NodeEntry): boolean =>
  told.state === 'full' && (isStore(record) || isStuck)

interface Blocked {
  readonly request: Request
  /** The steps that only full workers could run, each with one of those. */
  readonly steps: ReadonlyMap<Step, NodeEntry>
}

/** Ends the deadlock in which requests wait for workers that are full of those requests' own outputs. */
export class FullWorkers {
  readonly #context: SchedulerContext
  readonly #requests: RequestFinisher
  #full: { readonly request: Request; readonly sinceMs: number } | undefined

  constructor(context: SchedulerContext, requests: RequestFinisher) {
    this.#context = context
    this.#requests = requests
  }

  /** Fails only the newest such request, since its space may suffice for the others. */
  sweep(): void {
    const { nowMs } = this.#context.eventTime
    const workers = idleWorkersOf(this.#context) ?? []
    const { request, steps = [] } = this.#blockedBy(workers) ?? {}
    if (request !== this.#full?.request) this.#full = request && { request, sinceMs: nowMs }
    if (this.#full === undefined || nowMs - this.#full.sinceMs < FULL_GRACE_MS) return
    this.#full = undefined
    const which = workers.every(staysFull) ? 'every worker' : 'every worker that could run it'
    for (const [step, { record, told }] of steps) {
      const limit = told.isOverQuota === true ? '; the quota is store.quota or MESH_QUOTA' : ''
      const why = `${which} is full; on ${record.name}, ${told.note}${limit}`
      const text = `${step.derivation.name} could not be run: ${why}`
      this.#requests.fail(step, failureOf(step, 'MESH0503', text))
    }
  }

  #blockedBy(workers: readonly NodeEntry[]): Blocked | undefined {
    if (!workers.some(staysFull) || this.#context.downloads.isAnyHeld) return undefined
    const byRequirement = new Map<string, readonly NodeEntry[]>()
    const workersFor = (step: Step): readonly NodeEntry[] => {
      const requirement = requirementOf(step.job?.waiters ?? [step])
      const able =
        byRequirement.get(requirement.key) ??
        workers.filter((one) => mayEverStart(requirement, one))
      byRequirement.set(requirement.key, able)
      return able
    }
    const requests = [...this.#context.state.active].toReversed()
    // A job that waits for its next attempt, or for a paused worker, may be the last reader of what fills another.
    const { nowMs } = this.#context.eventTime
    const mayRun = (step: Step): boolean =>
      isWaiting(step) &&
      workersFor(step).some(
        (one) => !staysFull(one) && (one.state !== 'ready' || (step.job?.notBeforeMs ?? 0) > nowMs),
      )
    if (requests.some(({ steps }) => steps.values().some(mayRun))) return undefined
    for (const request of requests) {
      const isFinal = ({ told }: NodeEntry): boolean =>
        // Other programs may free a disk, but not a quota.
        isImpatient(request) || told.isOverQuota === true
      if (!isImpatient(request) && !holdsSpace(request)) continue
      const steps = new Map<Step, NodeEntry>()
      for (const step of request.steps.values().filter(isWaiting)) {
        const able = workersFor(step)
        if (able[0] && able.every((one) => staysFull(one) && isFinal(one))) steps.set(step, able[0])
      }
      if (steps.size > 0) return { request, steps }
    }
    return undefined
  }
}
