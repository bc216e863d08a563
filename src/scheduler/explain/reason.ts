/**
 * Determines the main reason why a step waits, as a code and a sentence. Node checks are cached per job class, so this
 * is cheap enough for long job lists.
 */
import { isCurrentNixJob } from '../../wire/jobs/nix-revision.ts'
import { formatDuration, formatTruncatedList, plural } from '../../base/units.ts'
import { inputsOf } from '../../wire/jobs/derivation-inputs.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { ClassNodeMatchCache, ClassNodeMatches } from './class-node-match-cache.ts'
import type { BuilderAvailability } from '../queue/builders.ts'
import type { QueueOrder } from './order.ts'
import type { InputReachability, UnreachableInput } from '../queue/input-reachability.ts'
import type { JobClassQueues } from '../queue/queue.ts'
import type { UserlandUnbinder } from '../plan/unbinding.ts'
import type { NodePlacementIndex } from '../nodes/node-placement-index.ts'
import { environmentFor } from '../match/match.ts'
import {
  executingNodeOf,
  holdOf,
  holdOfStep,
  isAttemptLive,
  lacksPieces,
  type Hold,
  type Job,
  type NodeJobRefusal,
  type Step,
  type WaitReason,
} from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import { progressText } from './duration-text.ts'
import type { Requirement } from '../state/requirement.ts'
import { requirementOf, withoutBoundUserlands } from '../match/requirements.ts'
import type { Sessions, SlotDemand } from '../work/sessions.ts'
import { isAwaitedBy } from '../state/dependencies.ts'

/** Maximum number of nodes to check for unreachable inputs. */
const OBSTACLES_LOOKED_FOR_MAX = 64

const UNBOUND: WaitReason = {
  class: 'retry',
  text: 'no available node has the userland that its request began with; nothing was built with it yet, so another will be used in a few seconds',
}

interface Deps {
  readonly sessions: Sessions
  readonly matchCache: ClassNodeMatchCache
  readonly builders: BuilderAvailability
  readonly order: QueueOrder
  readonly reach: InputReachability
  readonly queues: JobClassQueues
  readonly unbinding: UserlandUnbinder
  readonly placementIndex: NodePlacementIndex
}

export class WaitReasons {
  readonly #context: SchedulerContext
  readonly #deps: Deps

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  /** Returns why the step is waiting, or undefined if it is running or finished. */
  of(step: Step, nowMs: number): WaitReason | undefined {
    if (step.phase === 'blocked') return this.#blocked(step, nowMs)
    const { job } = step
    if (step.phase !== 'open' || job === undefined) return undefined
    switch (job.phase) {
      case 'closed':
        return undefined
      case 'leased':
        return undefined
      case 'lookup':
        return { class: 'lookup', text: 'checking the action cache' }
      case 'waiting':
        return this.#waiting(job, nowMs)
    }
  }

  #waiting(job: Job, nowMs: number): WaitReason | undefined {
    if (job.waiters.size === 0) return undefined
    const hold = holdOf(job)
    if (hold !== undefined) return heldReason(hold)
    const demand = job.slot === undefined ? this.#deps.sessions.demandOf.get(job) : undefined
    if (demand !== undefined) return this.#direct(job, demand, nowMs)
    if (job.notBeforeMs > nowMs) return retryReason(job, nowMs)
    const { queues, unbinding, placementIndex } = this.#deps
    const jobClass = queues.of(job)
    const isUnbound = jobClass !== undefined && unbinding.isEnding(job)
    const bound = jobClass?.requirement ?? requirementOf(job.waiters)
    const requirement = isUnbound ? withoutBoundUserlands(bound) : bound
    const view = this.#deps.matchCache.of(requirement)
    if (
      isUnbound &&
      placementIndex.isOffered({ requirement, excluded: [...jobClass.cut, ...jobClass.avoid] })
    )
      return { ...UNBOUND, brief: view.brief }
    return { ...this.#ofClass(job, requirement, view, nowMs), brief: view.brief }
  }

  /** Explains a direct job's wait. If its build has no slot yet, uses the first queued slot's reason. */
  #direct(
    job: Job,
    { fenced, serving, waiting }: SlotDemand,
    nowMs: number,
  ): WaitReason | undefined {
    if (fenced.has(job))
      return {
        class: 'retry',
        text: 'a worker may have started it; it is queued once the slots of its build have reported',
      }
    const [slot] = waiting
    if (serving.size === 0 && slot !== undefined) return this.#waiting(slot, nowMs)
    const more = slot === undefined ? '' : ` and waits for ${waiting.size} more`
    return {
      class: 'busy',
      text: `no worker has reported its start yet; its build has ${plural(serving.size, 'slot')}${more}`,
    }
  }

  #ofClass(job: Job, requirement: Requirement, view: ClassNodeMatches, nowMs: number): WaitReason {
    const { possible, present } = view
    if (possible.length === 0) {
      if (nowMs < this.#context.recoveringUntilMs)
        return {
          class: 'recovery',
          text: 'the mesh has just restarted; its nodes are still coming back',
        }
      return misfitReason(view)
    }
    if (view.absence !== undefined) return view.absence
    return (
      this.#obstructed(job, requirement, present, nowMs) ??
      refusalReason(job, present, nowMs) ??
      this.#deps.builders.reasonOf(job) ??
      this.#deps.order.reasonOf(job, nowMs) ??
      this.#busy(job, view)
    )
  }

  #busy(job: Job, view: ClassNodeMatches): WaitReason {
    const { n, of } = this.#deps.order.placeOf(job) ?? { n: 1, of: 1 }
    return { class: 'busy', text: `${view.busyText}: position ${n} of ${of} in the queue` }
  }

  /** Returns a wait reason if no ready node can fetch the job's inputs. */
  #obstructed(
    job: Job,
    requirement: Requirement,
    present: readonly NodeEntry[],
    nowMs: number,
  ): WaitReason | undefined {
    // Check only a sample of nodes: an input that blocks them all is missing or known to be unreachable.
    const looked = present.slice(0, OBSTACLES_LOOKED_FOR_MAX)
    let first: UnreachableInput | undefined
    for (const node of looked) {
      const obstacle = this.obstacleOf(job, requirement, node)
      if (obstacle === undefined) return undefined
      first ??= obstacle
    }
    return first === undefined
      ? undefined
      : { class: first.kind, text: this.#obstacleText(first, present, nowMs) }
  }

  /** Returns why the node cannot fetch the job's inputs, or undefined if it can. */
  obstacleOf(job: Job, requirement: Requirement, node: NodeEntry): UnreachableInput | undefined {
    const environment = environmentFor(requirement, node)
    return environment === undefined ? undefined : this.#deps.reach.obstacle(job, node, environment)
  }

  holdersText({ holders }: UnreachableInput, nowMs: number): string {
    return formatTruncatedList(
      holders.map((peerId) => {
        const node = this.#context.nodes.get(peerId)
        if (node === undefined)
          return (
            this.#context.recordOf(peerId)?.name ??
            'a node that has not been seen since the mesh was started'
          )
        const { name } = node.record
        return node.connected
          ? name
          : `${name}, offline ${formatDuration(Math.max(0, nowMs - node.disconnectedAtMs))}`
      }),
    )
  }

  #obstacleText(obstacle: UnreachableInput, nodes: readonly NodeEntry[], nowMs: number): string {
    const { kind, input, producer } = obstacle
    const where = this.holdersText(obstacle, nowMs)
    const origin =
      producer === undefined
        ? ''
        : `; it is the output of ${producer.derivation.name} (${producer.id})`
    return kind === 'missing'
      ? `no online node has input ${input}: last seen on ${where}${origin}`
      : `input ${input} is at ${where}, and there is no route from there to ${formatTruncatedList(nodes.map((node) => node.record.name))}${origin}`
  }

  #blocked(step: Step, nowMs: number): WaitReason {
    const hold = holdOfStep(step)
    if (hold !== undefined) return heldReason(hold)
    const wallMs = this.#context.eventTime.wallMs + (nowMs - this.#context.eventTime.nowMs)
    const missing = step.dependencies.filter((dependency) => isAwaitedBy(step, dependency))
    if (lacksPieces(step.request))
      return { class: 'lookup', text: 'its client is still sending the graph' }
    if (missing.length === 0 && isCurrentNixJob(step.derivation))
      return { class: 'lookup', text: "comparing its inputs with the mesh's store paths" }
    if (missing.length === 0)
      return { class: 'lookup', text: 'asking the nodes which of its tools they have' }
    const named = missing
      .slice(0, 4)
      .map(
        (dependency) =>
          `${inputName(step, dependency)} (${dependency.id}, ${this.#whereabouts(dependency, wallMs)})`,
      )
    const names = [...named, ...missing.slice(4).map(({ derivation }) => derivation.name)]
    return {
      class: 'inputs',
      text: `waiting for ${missing.length === 1 ? 'input' : `${missing.length} inputs`} ${formatTruncatedList(names)}`,
    }
  }

  /** Describes the step's progress: `running on ci-a, 2m of ~5m`, `waiting` or `not started`. */
  #whereabouts(step: Step, wallMs: number): string {
    const attempt = step.job?.attempts.find(isAttemptLive)
    if (attempt === undefined) return step.phase === 'open' ? 'waiting' : 'not started'
    const { estimates } = this.#context.state
    const isEmulated = attempt.machine !== undefined
    const { durationMs, sampleCount } = estimates.of(step.derivation, isEmulated)
    const speed = this.#context.nodes.get(executingNodeOf(attempt).peerId)?.speed ?? 1
    const progress = progressText(
      Math.max(0, wallMs - attempt.startedAtWall),
      sampleCount > 0 ? durationMs / speed : undefined,
    )
    return `running on ${executingNodeOf(attempt).name}, ${progress}`
  }
}

/** Returns a name such as `zlib.out`, or just the derivation name if several of its outputs are used. */
function inputName({ derivation }: Step, dependency: Step): string {
  const outputs = new Set<string>()
  for (const input of inputsOf(derivation))
    if (input.kind === 'output' && input.derivation === dependency.derivation.name)
      outputs.add(input.output)
  const [only] = outputs
  return outputs.size === 1 && only !== undefined
    ? `${dependency.derivation.name}.${only}`
    : dependency.derivation.name
}

function misfitReason({ misfit }: ClassNodeMatches): WaitReason {
  const { text = 'no node matches', lacks = [] } = misfit ?? {}
  const isRebind = lacks.length > 0 && lacks.every((name) => name === 'userland')
  return { class: isRebind ? 'rebind' : 'unsatisfiable', text }
}

function heldReason({ by, reason }: Hold): WaitReason {
  return { class: 'held', text: `held by ${by}${reason === '' ? '' : `: ${reason}`}` }
}

function retryReason(job: Job, nowMs: number): WaitReason {
  const last = job.attempts.findLast((attempt) => attempt.error !== null)
  return {
    class: 'retry',
    text: `tried again in ${Math.ceil((job.notBeforeMs - nowMs) / 1000)} s: ${last?.error ?? 'its node was lost'}`,
  }
}

/** Returns a wait reason if every ready matching node has refused the job. */
function refusalReason(
  { refusedBy }: Job,
  present: readonly NodeEntry[],
  nowMs: number,
): WaitReason | undefined {
  if (refusedBy.size === 0) return undefined
  const refusals: NodeJobRefusal[] = []
  for (const { peerId } of present) {
    const refusal = refusedBy.get(peerId)
    if (refusal === undefined) return undefined
    refusals.push(refusal)
  }
  const nextMs = Math.min(...refusals.map(({ untilMs }) => untilMs))
  const named = refusals.map(({ node, reason }) => (reason === '' ? node : `${node} (${reason})`))
  const which =
    refusals.length === 1
      ? 'the 1 matching node refuses it'
      : `all ${refusals.length} matching nodes refuse it`
  return {
    class: 'refused',
    text: `${which}: ${formatTruncatedList(named)}; asked again in ${formatDuration(Math.max(1_000, nextMs - nowMs))}`,
  }
}
