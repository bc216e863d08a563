/**
 * Reach: whether the inputs of a job can get to a node at all. A grant without a way is not made.
 *
 * What the records say is believed until an attempt shows otherwise: then the pair is remembered for a
 * while, longer each time, until one of the two connects anew or another store does.
 */
import { remember } from '../../base/oldest.ts'
import { imageFor, variantFor, type Place } from '../../wire/jobs/derivation.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import { blobOf, type Entry } from '../../wire/core/tree.ts'
import { FEATURE_CALL_BACK } from '../../wire/work/work-messages.ts'
import type { Ledger } from '../state/ledger.ts'
import type { Queues } from './queue.ts'
import { NOWHERE, runnerOf, type Job, type Step } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'

/** How long a pair of nodes is believed to have no way, after the first, second ... failure. */
const NO_WAY_MS = [5_000, 15_000, 60_000, 120_000] as const
/** Pairs, and inputs, that are remembered; of more the oldest are forgotten. */
const NO_WAYS_MAX = 4_096
/** After so many failures of nodes to fetch an input that another node has, the input counts as lost. */
const WITHHELD_MAX = 3
/** For how long an input that no connected node has is not looked for again. */
const ABSENT_MS = 300_000
/** Jobs that are judged anew at once; the others follow. */
const REFRESHED_MAX = 1_000

/** Peer ids of the nodes that have a blob, connected or not, as far as the owner knows. */
export type ProvidersOf = (digest: Digest) => readonly string[]

/** Why a node cannot get an input. */
export interface Obstacle {
  /** `unreachable`: it is at these nodes, which the node has no way to. `missing`: they are away. */
  readonly kind: 'unreachable' | 'missing'
  /** Name of the input. */
  readonly input: string
  /** Peer ids of the nodes that have the input. */
  readonly holders: readonly string[]
  /** The step whose output the input is. */
  readonly producer: Step | undefined
}

/** No connected node has the input. */
interface Absence {
  readonly untilMs: number
  readonly count: number
  /** Connected nodes that should have it and do not, such as the one where an image was named and not stored. */
  readonly without: ReadonlySet<string>
}

export interface Input {
  readonly name: string
  readonly digest: Digest
  /** The size of the blob; for a directory that of its listing. */
  readonly size: number
}

export class Reach {
  readonly #ledger: Ledger
  readonly #queues: Queues
  readonly #providersOf: ProvidersOf
  /** By `holder node`. */
  readonly #noWays = new Map<string, { readonly count: number; readonly untilMs: number }>()
  readonly #absent = new Map<Digest, Absence>()
  /**
   * For each input, the nodes that could not fetch it although another node has it; a node is listed once for each try.
   */
  readonly #withheld = new Map<Digest, readonly string[]>()
  /** Jobs with a cut. */
  readonly #cutJobs = new Set<Job>()

  constructor(ledger: Ledger, queues: Queues, providersOf: ProvidersOf) {
    this.#ledger = ledger
    this.#queues = queues
    this.#providersOf = providersOf
  }

  /** The first input that has no way to the node; undefined when all of them may have one. */
  obstacle(job: Job, node: NodeEntry, place: Place): Obstacle | undefined {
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
      // Whoever has it may be about to come back.
      const isAwaited = this.#ledger.hasJustRestarted || this.#absenceOf(input.digest) !== undefined
      if (holders.size > 0 && isAwaited)
        return { kind: 'missing', input: name, holders: [...holders], producer }
    }
    return undefined
  }

  /** The inputs of the job that have bytes, of all its variants. */
  inputsOf(job: Job): readonly Input[] {
    return inputsOf(job, undefined)
  }

  /** Nodes that are known to have the input, connected or not. */
  holdersOf(job: Job, input: Input): ReadonlySet<string> {
    return this.#holdersOf(job, input).holders
  }

  /** Nodes that are known to have the input, by the owner's table and by the requests of the job's waiters. */
  #holdersOf(job: Job, { name, digest }: Input): { producers: Set<Step>; holders: Set<string> } {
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
        if (maker !== undefined) holders.add(runnerOf(maker).peerId)
      }
    }
    const absence = this.#absenceOf(digest)
    if (absence !== undefined) for (const peerId of absence.without) holders.delete(peerId)
    return { producers, holders }
  }

  /** Whether blobs of one connected node may get to another, directly or by way of a store node. */
  #hasWay(from: string, to: string): boolean {
    if ((this.#noWays.get(`${from} ${to}`)?.untilMs ?? 0) > this.#ledger.moment.nowMs) return false
    const { nodes, selfId } = this.#ledger
    // Every node has a connection to the owner, and of a subtree one may have a way where another has none.
    if (from === selfId || to === selfId || nodes.get(to)?.bundle !== undefined) return true
    const [holder, node] = [this.#ledger.recordOf(from), this.#ledger.recordOf(to)]
    if (holder === undefined || node === undefined) return false
    if (canDial(node, holder)) return true
    const asksCallBack = nodes.get(to)?.version.features?.includes(FEATURE_CALL_BACK) === true
    if (asksCallBack && canDial(holder, { ...node, http: null })) return true
    for (const record of this.#ledger.storeRecords()) {
      if (record.peerId === from) continue
      if (record.peerId === selfId || (canDial(node, record) && canDial(holder, record)))
        return true
    }
    return false
  }

  #isPresent(peerId: string): boolean {
    return this.#ledger.recordOf(peerId) !== undefined
  }

  #absenceOf(digest: Digest): Absence | undefined {
    const absence = this.#absent.get(digest)
    return absence !== undefined && absence.untilMs > this.#ledger.moment.nowMs
      ? absence
      : undefined
  }

  /** The node could not get it, though the holder has it whole. */
  addNoWay(holder: string, node: string): void {
    const pair = `${holder} ${node}`
    const count = (this.#noWays.get(pair)?.count ?? 0) + 1
    const forMs = NO_WAY_MS[Math.min(count, NO_WAY_MS.length) - 1] ?? 0
    remember(this.#noWays, pair, { count, untilMs: this.#ledger.moment.nowMs + forMs }, NO_WAYS_MAX)
  }

  /** The node could not fetch an input that another node has. After enough tries this returns the nodes that tried. */
  addWithheld(digest: Digest, node: string): ReadonlySet<string> | undefined {
    const tried = [...(this.#withheld.get(digest) ?? []), node]
    if (tried.length < WITHHELD_MAX) {
      remember(this.#withheld, digest, tried, NO_WAYS_MAX)
      return undefined
    }
    this.#withheld.delete(digest)
    return new Set(tried)
  }

  /**
   * No connected node has the input; those in `asked` were asked for it. Returns true for a source that a node which is
   * away should have: the job waits for it.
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
    // One of those may get it at any time, which nobody tells the scheduler.
    const forMs =
      without.size === 0 ? ABSENT_MS : (NO_WAY_MS[Math.min(count, NO_WAY_MS.length) - 1] ?? 0)
    const untilMs = this.#ledger.moment.nowMs + forMs
    remember(this.#absent, digest, { untilMs, count, without }, NO_WAYS_MAX)
    return true
  }

  /** Connected peers, but for `node`, that should have the input. */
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
    // The node may have inputs that were nowhere.
    this.#absent.clear()
    this.refresh()
  }

  /**
   * Bars the waiting job from the node, which cannot get an input, and moves the job to the class of jobs with the same
   * bars.
   */
  cut(job: Job, peerId: string): void {
    job.cut = new Set([...job.cut, peerId])
    this.#cutJobs.add(job)
    this.#queues.put(job)
  }

  /** Judges anew what was cut off. */
  refresh(): void {
    for (const job of [...this.#cutJobs].slice(0, REFRESHED_MAX)) {
      // A checked job goes to the end, so that the others are checked next time.
      this.#cutJobs.delete(job)
      if (job.phase !== 'waiting') job.cut = NOWHERE
      const cut = [...job.cut].filter((peerId) => {
        const node = this.#ledger.nodes.get(peerId)
        return (
          node !== undefined &&
          node.environments.some((place) => this.obstacle(job, node, place) !== undefined)
        )
      })
      if (cut.length > 0) this.#cutJobs.add(job)
      if (cut.length === job.cut.size) continue
      job.cut = cut.length === 0 ? NOWHERE : new Set(cut)
      if (job.queue !== undefined) this.#queues.put(job)
    }
  }
}

/** Whether some address of `to` may be of use to `from`, for all that the two records say. */
function canDial(from: PeerRecord, to: PeerRecord): boolean {
  if (from.peerId === to.peerId) return true
  const isNear =
    from.loopback === undefined || to.loopback === undefined || from.loopback === to.loopback
  const addresses = to.http === null ? to.addresses : [...to.addresses, to.http]
  return addresses.some((address) => isNear || !LOOPBACK.test(address))
}
const LOOPBACK = /^(?:\/ip4\/127\.|\/ip6\/::1\/|https?:\/\/(?:127\.|localhost\b|\[::1\]))/

/** The inputs that have bytes; with a place only those of an action for it. */
function inputsOf({ resolved }: Job, place: Place | undefined): Input[] {
  const found: Input[] = []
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

function addInputs(found: Input[], inputs: Readonly<Record<string, Entry>> | undefined): void {
  for (const name in inputs) addInput(found, name, inputs[name])
}

function addLayers(found: Input[], image: readonly Entry[] | undefined): void {
  image?.forEach((layer, at) => addInput(found, layerName(at), layer))
}

function addInput(found: Input[], name: string, entry: Entry | undefined): void {
  const blob = entry && blobOf(entry)
  if (blob !== undefined) found.push({ name, digest: blob.digest, size: blob.size })
}

interface Taken<I> {
  readonly inputs: Readonly<Record<string, I>>
  readonly image?: readonly I[] | undefined
  readonly vm?: { readonly kernel?: I | undefined } | undefined
}

/** A layer is shown as `image 1`: with a blank, which no name of an input has. */
const layerName = (at: number): string => `image ${at + 1}`
const KERNEL_NAME = 'the kernel'

/** Without listing the others: this is asked for each input of a job, which may have thousands. */
function inputNamed<I>({ inputs, image, vm }: Taken<I>, name: string): I | undefined {
  if (name === KERNEL_NAME) return vm?.kernel
  return Object.hasOwn(inputs, name) ? inputs[name] : image?.find((_, at) => layerName(at) === name)
}
