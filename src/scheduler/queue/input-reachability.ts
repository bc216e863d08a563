/**
 * Determines whether a node can fetch a job's inputs. If it cannot, the job is not granted to it.
 *
 * Reachability is inferred from peer records. After a failed fetch, the pair of nodes counts as unreachable with
 * increasing backoff, or until either node or any store connects.
 */
import { BoundedMap } from '../../base/bounded-map.ts'
import { imageFor, variantFor, type ExecutionPlatform } from '../../wire/jobs/derivation.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import { blobOf, type Entry } from '../../wire/core/tree.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { JobClassQueues } from './queue.ts'
import { NO_PEER_IDS, executingNodeOf, type Job, type Step } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import { canDial } from '../../wire/trust/peer-addresses.ts'

/** How long a pair of nodes counts as unreachable after each successive failure. */
const NO_WAY_MS = [5_000, 15_000, 60_000, 120_000] as const
/** Maximum number of tracked node pairs, and of tracked inputs; the oldest is evicted. */
const NO_WAYS_MAX = 4_096
/** Number of failed fetches after which an input counts as lost, even though a node claims to have it. */
const WITHHELD_MAX = 3
/** Retry delay for an input that no connected node has. */
const ABSENT_MS = 300_000
/** Maximum number of jobs re-evaluated per `refresh`. */
const REFRESHED_MAX = 1_000

/** Returns the peer ids of the nodes known to have a blob, online or not. */
export type BlobHolderLookup = (digest: Digest) => readonly string[]

/** Why a node cannot get an input. */
export interface UnreachableInput {
  /** `unreachable`: the node has no route to any holder. `missing`: all holders are offline. */
  readonly kind: 'unreachable' | 'missing'
  readonly input: string
  /** Peer ids of the nodes that have the input. */
  readonly holders: readonly string[]
  readonly producer: Step | undefined
}

/** A record that no connected node has an input. */
interface Absence {
  readonly untilMs: number
  readonly count: number
  /** Connected nodes that should have the input but do not, e.g. one that named an image without storing it. */
  readonly without: ReadonlySet<string>
}

export interface JobInputBlob {
  readonly name: string
  readonly digest: Digest
  /** The size of the blob; for a directory that of its listing. */
  readonly size: number
}

export class InputReachability {
  readonly #context: SchedulerContext
  readonly #queues: JobClassQueues
  readonly #providersOf: BlobHolderLookup
  /** Unreachable pairs, keyed by the holder's and the fetching node's peer ids. */
  readonly #noWays = new BoundedMap<string, { readonly count: number; readonly untilMs: number }>(
    NO_WAYS_MAX,
  )
  readonly #absent = new BoundedMap<Digest, Absence>(NO_WAYS_MAX)
  /** For each input, the nodes that could not fetch it although another node has it; a node is listed once for each try. */
  readonly #withheld = new BoundedMap<Digest, readonly string[]>(NO_WAYS_MAX)
  /** Jobs barred from some node because it cannot fetch their inputs. */
  readonly #cutJobs = new Set<Job>()

  constructor(context: SchedulerContext, queues: JobClassQueues, providersOf: BlobHolderLookup) {
    this.#context = context
    this.#queues = queues
    this.#providersOf = providersOf
  }

  /** Returns the first input that the node cannot fetch, or undefined if all seem reachable. */
  obstacle(job: Job, node: NodeEntry, place: ExecutionPlatform): UnreachableInput | undefined {
    for (const input of inputsOf(job, place)) {
      const { producers, holders } = this.#holdersOf(job, input)
      if (holders.has(node.peerId)) continue
      const present = [...holders].filter((peerId) => this.#isPresent(peerId))
      const { name } = input
      const [producer] = producers
      if (present.length > 0) {
        if (present.some((holder) => this.#hasWay(holder, node.peerId))) continue
        return { kind: 'unreachable', input: name, holders: present, producer }
      }
      // An offline holder may be about to reconnect.
      const isAwaited =
        this.#context.hasJustRestarted || this.#absenceOf(input.digest) !== undefined
      if (holders.size > 0 && isAwaited)
        return { kind: 'missing', input: name, holders: [...holders], producer }
    }
    return undefined
  }

  /** Returns the job's input blobs for all systems that it can run on. */
  inputsOf(job: Job): readonly JobInputBlob[] {
    return inputsOf(job, undefined)
  }

  holdersOf(job: Job, input: JobInputBlob): ReadonlySet<string> {
    return this.#holdersOf(job, input).holders
  }

  /** Finds the input's holders and producing steps, from the blob index and the waiters' requests. */
  #holdersOf(
    job: Job,
    { name, digest }: JobInputBlob,
  ): { producers: Set<Step>; holders: Set<string> } {
    const holders = new Set(this.#providersOf(digest))
    const producers = new Set<Step>()
    for (const step of job.waiters) {
      const { derivation, request } = step
      for (const taken of [derivation, ...derivation.variants]) {
        const input = inputNamed(taken, name)
        if (input?.kind === 'entry') holders.add(request.wire.entry.peerId)
        const producer = input?.kind === 'output' ? request.steps.get(input.derivation) : undefined
        if (producer === undefined) continue
        producers.add(producer)
        for (const peerId of producer.stores.keys()) holders.add(peerId)
        const maker = producer.job?.attempts.findLast(({ state }) => state === 'done')
        if (maker !== undefined) holders.add(executingNodeOf(maker).peerId)
      }
    }
    const absence = this.#absenceOf(digest)
    if (absence !== undefined) for (const peerId of absence.without) holders.delete(peerId)
    return { producers, holders }
  }

  /** Whether blobs can travel between two connected nodes, directly or through a store node. */
  #hasWay(from: string, to: string): boolean {
    if ((this.#noWays.get(`${from} ${to}`)?.untilMs ?? 0) > this.#context.eventTime.nowMs)
      return false
    const { nodes, selfId } = this.#context
    // Every node is connected to the coordinator. For a subtree, assume that some machine in it has a route.
    if (from === selfId || to === selfId || nodes.get(to)?.bundle !== undefined) return true
    const [holder, node] = [this.#context.recordOf(from), this.#context.recordOf(to)]
    if (holder === undefined || node === undefined) return false
    if (canDial(node, holder)) return true
    // The node can ask the holder to dial back.
    if (canDial(holder, { ...node, http: null })) return true
    for (const record of this.#context.storeRecords()) {
      if (record.peerId === from) continue
      if (record.peerId === selfId || (canDial(node, record) && canDial(holder, record)))
        return true
    }
    return false
  }

  #isPresent(peerId: string): boolean {
    return this.#context.recordOf(peerId) !== undefined
  }

  #absenceOf(digest: Digest): Absence | undefined {
    const absence = this.#absent.get(digest)
    return absence !== undefined && absence.untilMs > this.#context.eventTime.nowMs
      ? absence
      : undefined
  }

  /** Records that `node` failed to fetch a blob that `holder` has in full. */
  addNoWay(holder: string, node: string): void {
    const pair = `${holder} ${node}`
    const count = (this.#noWays.get(pair)?.count ?? 0) + 1
    const forMs = NO_WAY_MS[Math.min(count, NO_WAY_MS.length) - 1] ?? 0
    this.#noWays.setNewest(pair, { count, untilMs: this.#context.eventTime.nowMs + forMs })
  }

  /** Records a failed fetch of an input that another node has. At WITHHELD_MAX failures, returns the nodes that tried. */
  addWithheld(digest: Digest, node: string): ReadonlySet<string> | undefined {
    const tried = [...(this.#withheld.get(digest) ?? []), node]
    if (tried.length < WITHHELD_MAX) {
      this.#withheld.setNewest(digest, tried)
      return undefined
    }
    this.#withheld.delete(digest)
    return new Set(tried)
  }

  /**
   * Records that no connected node has the input, after querying those in `asked`. Returns true if the job should wait,
   * because the input is a source that an offline node should have.
   */
  addAbsent(job: Job, digest: Digest, asked: ReadonlySet<string>): boolean {
    const input = inputsOf(job, undefined).find((candidate) => candidate.digest === digest)
    if (input === undefined) return false
    const { producers, holders } = this.#holdersOf(job, input)
    const isAway = [...holders].some((peerId) => !this.#isPresent(peerId))
    if (producers.size > 0 || !isAway) return false
    const without = new Set([
      ...(this.#absenceOf(digest)?.without ?? []),
      ...[...holders].filter((peerId) => asked.has(peerId)),
    ])
    const count = (this.#absent.get(digest)?.count ?? 0) + 1
    // Retry sooner if a connected node may still receive the input, since the scheduler would not be notified.
    const forMs =
      without.size === 0 ? ABSENT_MS : (NO_WAY_MS[Math.min(count, NO_WAY_MS.length) - 1] ?? 0)
    const untilMs = this.#context.eventTime.nowMs + forMs
    this.#absent.setNewest(digest, { untilMs, count, without })
    return true
  }

  /** Returns the connected peers, other than `node`, that should have the input. */
  presentHolders(job: Job, digest: Digest, node: string): string[] {
    const holders = new Set<string>()
    for (const input of inputsOf(job, undefined))
      if (input.digest === digest)
        for (const peerId of this.#holdersOf(job, input).holders)
          if (peerId !== node && this.#isPresent(peerId)) holders.add(peerId)
    return [...holders]
  }

  cameUp(records: readonly PeerRecord[]): void {
    const peerIds = new Set(records.map(({ peerId }) => peerId))
    const isStore = records.some(({ roles }) => roles.includes('store'))
    for (const pair of this.#noWays.keys())
      if (isStore || pair.split(' ').some((peerId) => peerIds.has(peerId)))
        this.#noWays.delete(pair)
    // The new nodes may have inputs that were missing.
    this.#absent.clear()
    this.refresh()
  }

  /** Bars the job from a node that cannot fetch one of its inputs, and requeues it. */
  cut(job: Job, peerId: string): void {
    job.cut = new Set([...job.cut, peerId])
    this.#cutJobs.add(job)
    this.#queues.put(job)
  }

  /** Lets jobs run again on nodes that could not fetch their inputs before but now can. */
  refresh(): void {
    for (const job of [...this.#cutJobs].slice(0, REFRESHED_MAX)) {
      // A checked job goes to the end, so that the others are checked next time.
      this.#cutJobs.delete(job)
      if (job.phase !== 'waiting') job.cut = NO_PEER_IDS
      const cut = [...job.cut].filter((peerId) => {
        const node = this.#context.nodes.get(peerId)
        return (
          node !== undefined &&
          node.environments.some((place) => this.obstacle(job, node, place) !== undefined)
        )
      })
      if (cut.length > 0) this.#cutJobs.add(job)
      if (cut.length === job.cut.size) continue
      job.cut = cut.length === 0 ? NO_PEER_IDS : new Set(cut)
      if (job.queue !== undefined) this.#queues.put(job)
    }
  }
}

/** Returns the job's input blobs; with `place`, only those used on that system. */
function inputsOf({ resolved }: Job, place: ExecutionPlatform | undefined): JobInputBlob[] {
  const found: JobInputBlob[] = []
  addInputs(found, resolved.inputs)
  addLayers(found, place === undefined ? resolved.image : imageFor(resolved, place))
  addInput(found, KERNEL_NAME, resolved.vm?.kernel)
  if (place !== undefined) addInputs(found, variantFor(resolved.variants, place)?.inputs)
  else
    for (const { inputs, image } of resolved.variants) {
      addInputs(found, inputs)
      addLayers(found, image)
    }
  return found
}

function addInputs(
  found: JobInputBlob[],
  inputs: Readonly<Record<string, Entry>> | undefined,
): void {
  for (const name in inputs) addInput(found, name, inputs[name])
}

function addLayers(found: JobInputBlob[], image: readonly Entry[] | undefined): void {
  image?.forEach((layer, at) => addInput(found, layerName(at), layer))
}

function addInput(found: JobInputBlob[], name: string, entry: Entry | undefined): void {
  const blob = entry && blobOf(entry)
  if (blob !== undefined) found.push({ name, digest: blob.digest, size: blob.size })
}

interface Taken<I> {
  readonly inputs: Readonly<Record<string, I>>
  readonly image?: readonly I[] | undefined
  readonly vm?: { readonly kernel?: I | undefined } | undefined
}

/** Names an image layer, e.g. `image 1`. The space prevents clashes with real input names. */
const layerName = (at: number): string => `image ${at + 1}`
const KERNEL_NAME = 'the kernel'

/** Looks up one input without enumerating the others, since a job may have thousands. */
function inputNamed<I>({ inputs, image, vm }: Taken<I>, name: string): I | undefined {
  if (name === KERNEL_NAME) return vm?.kernel
  return Object.hasOwn(inputs, name) ? inputs[name] : image?.find((_, at) => layerName(at) === name)
}
