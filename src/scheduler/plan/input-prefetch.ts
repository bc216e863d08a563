/**
 * Sends inputs to the nodes that are likely to need them, before their jobs exist (ADR 70).
 *
 * A step that waits for a running dependency is likely to run where that one does: its CPUs become free at that moment, and
 * its output need not travel. So the outputs of the step's other dependencies go there as they are built. The inputs that
 * the first jobs of a request share go to idle nodes while the client still uploads. Placement then prefers these nodes.
 *
 * All of this is volatile, and a wrong guess costs only a transfer. A relay chooses among its own workers, so they get nothing.
 */
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Entry } from '../../wire/core/tree.ts'
import type { InputRef } from '../../wire/jobs/derivation.ts'
import { canStart, environmentsMatchNow, freeCapacityOf } from '../match/match.ts'
import { requirementOf } from '../match/requirements.ts'
import { acceptsLeases, requiredResourcesOf } from '../nodes/kinds.ts'
import { fitsCapacity } from '../queue/forecast.ts'
import type { BlobHolderLookup } from '../queue/input-reachability.ts'
import type { JobClassQueues } from '../queue/queue.ts'
import { isAwaitedBy, waitsForDependency } from '../state/dependencies.ts'
import type { Event } from '../state/events.ts'
import { isAttemptLive, type Attempt, type Job, type Step } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'

/** A smaller file costs its job no more than the round trip that it needs anyway. */
const FILE_BYTES_MIN = 64 * 1024
/** Only this many of a step's dependents are considered. */
const DEPENDENTS_MAX = 32
export const TRANSFERS_PER_STEP_MAX = 64
/** The nodes that get the inputs of one upload. */
const UPLOAD_NODES_MAX = 16
const UPLOADS_MAX = 256
const NONE: readonly string[] = []

/** The node to which a step's inputs are sent. */
interface Destination {
  readonly peerId: string
  /** The names of the outputs that the step uses, for each dependency whose outputs are still to be sent. */
  readonly unsent: Map<string, string[]>
  transferCount: number
}

interface Deps {
  readonly queues: JobClassQueues
  readonly providersOf: BlobHolderLookup
}

const isWorthSending = (entry: Entry): boolean =>
  entry.kind === 'dir' || (entry.kind === 'file' && entry.size >= FILE_BYTES_MIN)

/** Which variant applies depends on the node, so only the common inputs count. */
const commonInputsOf = ({ derivation: { inputs, image = [], variants } }: Step): InputRef[] => [
  ...Object.values(inputs),
  ...(variants.length === 0 ? image : []),
]

function builderOf({ job }: Step): string | undefined {
  const attempt = job?.attempts.findLast(({ state }) => state === 'done')
  return (attempt?.runner ?? attempt?.node)?.peerId
}

export class InputPrefetch {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  readonly #destinations = new WeakMap<Step, Destination>()
  /** For a step without a destination, a node that has built one of its inputs. */
  readonly #builders = new WeakMap<Step, string>()
  /** The attempts after which some step is expected to run. */
  readonly #followed = new WeakSet<Attempt>()
  /** The nodes that get the shared inputs of each request. */
  readonly #uploads = new BoundedMap<string, readonly string[]>(UPLOADS_MAX)

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  /** Returns the nodes that have, or are fetching, inputs of the job. */
  nodesNear({ waiters }: Job): readonly string[] {
    for (const step of waiters) {
      if (step.dependencies.length === 0) return this.#uploads.get(step.request.wire.id) ?? NONE
      const peerId = this.#destinations.get(step)?.peerId ?? this.#builders.get(step)
      return peerId === undefined ? (this.#uploads.get(step.request.wire.id) ?? NONE) : [peerId]
    }
    return NONE
  }

  /** Sends a part of an upload to the request's nodes, which its first part chooses. */
  uploaded({ request, tree, from, jobs }: Extract<Event, { type: 'uploaded' }>): void {
    if (jobs !== undefined && !this.#uploads.has(request)) {
      const idle = this.#context.nodes
        .values()
        .filter((node) => isDirectWorker(node) && canStart(jobs.requirement, node))
        .toArray()
        .toSorted((a, b) => powerOf(b) - powerOf(a))
      const chosen = idle.slice(0, Math.min(jobs.count, UPLOAD_NODES_MAX))
      this.#uploads.set(
        request,
        chosen.map(({ peerId }) => peerId),
      )
    }
    const to = (this.#uploads.get(request) ?? NONE).filter((peerId) => peerId !== from)
    if (to.length > 0)
      this.#context.ask({ type: 'prefetch', request, entries: [tree], from: [from], to })
  }

  /** Call after the matcher, which has then taken the free CPUs that waiting jobs can use. */
  plan(): void {
    const { progressed } = this.#context.marks
    if (progressed.size === 0) return
    for (const step of progressed)
      for (const dependent of step.dependents.slice(0, DEPENDENTS_MAX))
        this.#consider(dependent, step)
    progressed.clear()
  }

  /** `dependency` has started or ended. */
  #consider(step: Step, dependency: Step): void {
    const { request } = step
    if (step.phase !== 'blocked' || request.state !== 'active') return
    if ((step.hold ?? request.hold) !== undefined || !waitsForDependency(step)) return
    const known = this.#destinations.get(step)
    if (known !== undefined) return this.#sendOutputs(step, known, dependency)
    const destination = this.#choose(step, dependency)
    if (destination === undefined) return
    this.#destinations.set(step, destination)
    const sources = commonInputsOf(step).flatMap((one) => (one.kind === 'entry' ? one.entry : []))
    this.#send(step, destination, sources, [request.wire.entry.peerId])
    for (const done of step.dependencies) this.#sendOutputs(step, destination, done)
  }

  #choose(step: Step, dependency: Step): Destination | undefined {
    const { nodes } = this.#context
    const awaited = step.dependencies[step.awaitedIndex]
    const builder = nodes.get(builderOf(dependency) ?? '')
    if (dependency.phase === 'done') {
      if (!Object.values(dependency.outputs ?? {}).some(isWorthSending)) return undefined
      if (builder !== undefined) this.#builders.set(step, builder.peerId)
    } else if (awaited !== dependency || waitsForAnother(step)) return undefined
    // While jobs wait for CPUs, one of those takes the next free CPU, and this step may run anywhere.
    const hasSpareCpus = builder !== undefined && freeCapacityOf(builder).cpus > 0
    if (this.#deps.queues.jobCount > 0 && !hasSpareCpus) return undefined
    const attempt = awaited?.job?.attempts.find(isAttemptLive)
    const node = nodes.get(attempt?.node.peerId ?? '')
    if (attempt === undefined || node === undefined || this.#followed.has(attempt)) return undefined
    // A digest gives access to its content, so only a node that may run the step gets its inputs.
    const requirement = requirementOf([step])
    if (!isDirectWorker(node) || !environmentsMatchNow(requirement, node.environments))
      return undefined
    if (!fitsCapacity(node.capacity, requiredResourcesOf(requirement))) return undefined
    this.#followed.add(attempt)
    const unsent = new Map<string, string[]>()
    for (const input of commonInputsOf(step))
      if (input.kind === 'output')
        unsent.set(input.derivation, [...(unsent.get(input.derivation) ?? []), input.output])
    return { peerId: node.peerId, unsent, transferCount: 0 }
  }

  #sendOutputs(step: Step, destination: Destination, dependency: Step): void {
    const { derivation, outputs, phase, request, stores } = dependency
    const names = destination.unsent.get(derivation.name)
    if (names === undefined || phase !== 'done' || request.unagreed.has(dependency)) return
    destination.unsent.delete(derivation.name)
    const entries = names.flatMap((name) => outputs?.[name] ?? [])
    this.#send(step, destination, entries, [builderOf(dependency) ?? [], ...stores.keys()].flat())
  }

  #send(step: Step, destination: Destination, all: readonly Entry[], from: string[]): void {
    const { peerId } = destination
    const node = this.#context.nodes.get(peerId)
    if (node === undefined || !isDirectWorker(node) || from.includes(peerId)) return
    const entries = all.filter(
      (entry) =>
        entry.kind !== 'symlink' &&
        isWorthSending(entry) &&
        !this.#deps.providersOf(entry.digest).includes(peerId),
    )
    if (entries.length === 0 || destination.transferCount >= TRANSFERS_PER_STEP_MAX) return
    destination.transferCount += 1
    const request = step.request.wire.id
    this.#context.ask({ type: 'prefetch', request, step: step.id, entries, from, to: [peerId] })
  }
}

const isDirectWorker = (node: NodeEntry): boolean =>
  node.bundle === undefined && acceptsLeases(node)

const powerOf = (node: NodeEntry): number => node.speed * freeCapacityOf(node).cpus

/** The search starts after the awaited dependency, where it usually ends at once. */
function waitsForAnother(step: Step): boolean {
  const { dependencies, awaitedIndex } = step
  for (let count = 1; count < dependencies.length; count += 1) {
    const other = dependencies[(awaitedIndex + count) % dependencies.length]
    if (other !== undefined && isAwaitedBy(step, other)) return true
  }
  return false
}
