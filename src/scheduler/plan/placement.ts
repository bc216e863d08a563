/**
 * Where a waiting job starts: the node on which it is expected to end first.
 *
 * The time on a node is its estimate at the node's speed and with the processors that it would have there, and that of
 * fetching the larger inputs that the node lacks. Of nodes that are as good as each other the weakest is taken, so that
 * strong ones stay free for jobs that need them, and of those the one with the largest free share; while nothing was
 * learnt of the job the largest free share decides at once. A free node is declined when a busy faster one is expected to
 * end the job sooner all the same, and for a moment when a node that has its inputs is busy: both are bounded, and the
 * next job of the class has the node instead.
 *
 * What this costs hangs on the number of kinds of nodes (profiles.ts), not of nodes, and not on the queue.
 */
import type { Environment } from '../../wire/jobs/environment.ts'
import {
  compareItems,
  hasRoomAside,
  type Aside,
  type Item,
  type JobClass,
} from '../queue/classes.ts'
import type { Ledger } from '../state/ledger.ts'
import type { Reservations } from './reservations.ts'
import type { Queues } from '../queue/queue.ts'
import type { Reach } from '../queue/reach.ts'
import type { Holding } from './holding.ts'
import type { Profiles } from '../nodes/profiles.ts'
import type { Scores } from '../queue/scores.ts'
import { environmentFor, hasRoomNow, suitsNow } from '../match/match.ts'
import type { Job } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import { offerFor, speedOfOffer } from '../nodes/offers.ts'
import { isOpen, roomOf, type Kind, type Seat } from '../nodes/kinds.ts'
import { shareOf } from '../nodes/room-index.ts'
import { fits } from '../queue/forecast.ts'
import { bigInputsOf, NO_INPUTS, transferMs } from '../queue/transfer.ts'
import { runMs } from '../queue/run-time.ts'

/** Ends that are nearer to each other than this are a tie. */
const TIE_FACTOR = 1.1
/** A job that is expected to take longer is not sent to a busy node. */
const AHEAD_JOB_MS_MAX = 3_000
/** Where a lease waits longer, only the first of a long queue are sent: the last ones go to the node that is free first. */
const AHEAD_WAIT_MS = 250
/** An item that waits behind a reservation is checked again after this at the earliest. */
const STEP_MS = 250
/** Candidates that the checks turn down, though the index knew better; further ones wait for the sweep. */
const STALE_MAX = 8

/** A node that could start the job now. */
interface Candidate {
  readonly node: NodeEntry
  readonly environment: Environment | undefined
  readonly speed: number
  readonly transferMs: number
  /** Until it would end there. */
  readonly forMs: number
  readonly strength: number
  readonly share: number
  /** Ties go to the lowest kind, then to the lowest place in it. */
  readonly kindId: number
  readonly place: number
}

export type Choice =
  | { readonly kind: 'start'; readonly node: NodeEntry; readonly environment: Environment }
  | { readonly kind: 'aside'; readonly why: Aside }
  | { readonly kind: 'none' }

/**
 * Why a job waits although it could start, for `mesh why`. `held-for`: `node` is busy, expected to have room at `atMs`,
 * and faster. `near-inputs`: `node` has the inputs. `reserved`: `node` is being emptied for the job. `behind-reserved`:
 * the free room is kept for a big job that has waited longer. `share`: jobs of the user `ahead`, who has had less, go
 * first. `position`: the place of the job in its class.
 */
export type PlaceState =
  | {
      readonly kind: 'held-for' | 'near-inputs' | 'behind-reserved'
      readonly node: NodeEntry
      readonly untilMs: number
      readonly atMs: number
    }
  | { readonly kind: 'reserved'; readonly node: NodeEntry; readonly atMs: number }
  | {
      readonly kind: 'share'
      readonly user: string
      readonly ahead: string
      readonly n: number
      readonly of: number
    }
  | { readonly kind: 'position'; readonly n: number; readonly of: number }

interface Parts {
  readonly reservations: Reservations
  readonly queues: Queues
  readonly reach: Reach
  readonly holding: Holding
  readonly profiles: Profiles
  readonly scores: Scores
}

export class Placement {
  readonly #ledger: Ledger
  readonly #parts: Parts
  /** Choices made so far: a measure of cost for tests. `RoomIndex.visitCount` counts the nodes. */
  choiceCount = 0

  constructor(ledger: Ledger, parts: Parts) {
    this.#ledger = ledger
    this.#parts = parts
  }

  /** Where the job of `item`, the first of its class, starts now. */
  choose(item: Item): Choice {
    this.choiceCount += 1
    const { home, job } = item
    const reserved = this.#parts.reservations.of(home)
    if (reserved !== undefined) {
      const environment = this.#environmentAt(home, reserved.node)
      if (environment !== undefined) return { kind: 'start', node: reserved.node, environment }
    }
    item.estimate = this.#parts.queues.estimateOf(job)
    item.emulationSpeed = this.#parts.queues.emulationSpeedOf(job)
    item.inputs = bigInputsOf(this.#ledger, this.#parts.reach, job, item.inputs)
    const barred = this.#barredFor(home)
    const best = this.#bestFree(item, barred) ?? this.#bestLater(item, barred)
    if (best === undefined) return this.#behindReserved(item, barred)
    const { candidate, environment } = best
    if (hasRoomAside(home)) {
      const why = this.#parts.holding.decline(item, candidate, barred)
      if (why !== undefined) return { kind: 'aside', why }
    }
    return { kind: 'start', node: candidate.node, environment }
  }

  /** The environment that a job of the class would have on the node now; undefined when it cannot start there. */
  #environmentAt({ requirement }: JobClass, node: NodeEntry): Environment | undefined {
    const seat = this.#parts.profiles.seatOf(node)
    if (seat === undefined || !isOpen(node)) return undefined
    if (node.bundle !== undefined) return offerFor(requirement, seat, 'now')?.environment
    if (!hasRoomNow(requirement, node)) return undefined
    const { environments } = node
    if (seat.checked?.requirement !== requirement || seat.checked.environments !== environments) {
      const isSuited = suitsNow(requirement, environments)
      const environment = isSuited ? environmentFor(requirement, node) : undefined
      seat.checked = { requirement, environments, environment }
    }
    return seat.checked.environment
  }

  /** Nodes that the class passes over: the barred ones, and those that failed it while other nodes match. */
  #barredFor({ cut: barred, avoid, requirement }: JobClass): ReadonlySet<string> {
    if (avoid.size === 0) return barred
    const all = new Set([...barred, ...avoid])
    return this.#parts.profiles.isOffered({ requirement, excluded: [...all] }) ? all : barred
  }

  /** The best free node, with the environment that the checks give. */
  #bestFree(
    item: Item,
    barred: ReadonlySet<string>,
  ): { candidate: Candidate; environment: Environment } | undefined {
    let excluded = barred
    for (let tries = 0; tries <= STALE_MAX; tries += 1) {
      const candidate = bestOf(this.#candidates(item, excluded), item)
      if (candidate === undefined) return undefined
      const { node } = candidate
      const environment = candidate.environment ?? this.#environmentAt(item.home, node)
      if (environment !== undefined) return { candidate, environment }
      // The index is behind.
      this.#parts.profiles.update(node)
      excluded = new Set([...excluded, node.peerId])
    }
    return undefined
  }

  /**
   * All nodes that could run the job are busy: one with short jobs is sent the lease before it has a free processor, so
   * that it need not wait for the next message. A job that takes longer stays here, for the node that is free first.
   */
  #bestLater(
    item: Item,
    barred: ReadonlySet<string>,
  ): { candidate: Candidate; environment: Environment } | undefined {
    const { home, estimate } = item
    const { profiles, queues } = this.#parts
    if (item.job.slot !== undefined) return undefined
    const isLong = queues.jobCount > profiles.later.size
    if (profiles.later.size === 0 || estimate.durationMs > AHEAD_JOB_MS_MAX) return undefined
    const need = roomOf(home.requirement)
    let best: { candidate: Candidate; environment: Environment } | undefined
    for (const seat of profiles.later) {
      const { node, later, capacity } = seat
      if (later === undefined || !fits(later, need) || !fits(capacity, need)) continue
      if (barred.has(node.peerId) || !profiles.fitOf(home.requirement, seat).isNow) continue
      if (!isLong && (node.ahead?.waitMs ?? 0) > AHEAD_WAIT_MS) continue
      // Slots are recalled only for jobs that wait here.
      if (node.attempts.values().some(({ job }) => job.slot !== undefined)) continue
      const { forMs, ...rest } = this.#candidateOf(item, seat, {
        share: shareOf(later, capacity),
        cpus: later.cpus,
      })
      const candidate = { ...rest, forMs: forMs + (node.ahead?.waitMs ?? 0) }
      if (best !== undefined && !isSooner(candidate, best.candidate)) continue
      const environment = environmentFor(home.requirement, node)
      if (environment !== undefined) best = { candidate, environment }
    }
    return best
  }

  #candidates(item: Item, excluded: ReadonlySet<string>): Candidate[] {
    const { home, inputs } = item
    const need = roomOf(home.requirement)
    const accepts = excluded.size === 0 ? undefined : ({ node }: Seat) => !excluded.has(node.peerId)
    const found: Candidate[] = []
    for (const kind of this.#parts.profiles.kindsFor(home.requirement)) {
      const best = kind.rooms.best(need, accepts, this.#orderOn(kind))
      if (best === undefined) continue
      const { member, share } = best
      found.push(this.#candidateOf(item, member, { share, cpus: member.free?.cpus ?? need.cpus }))
    }
    for (const peerId of inputs?.holders ?? []) {
      const seat = this.#parts.profiles.seatOfPeer(peerId)
      if (seat?.free === undefined || excluded.has(peerId) || !fits(seat.free, need)) continue
      if (!this.#parts.profiles.fitOf(home.requirement, seat).isNow) continue
      const share = shareOf(seat.free, seat.capacity)
      found.push(this.#candidateOf(item, seat, { share, cpus: seat.free.cpus }))
    }
    for (const seat of this.#parts.profiles.bundles) {
      const { node, kind, place } = seat
      if (excluded.has(node.peerId) || !isOpen(node)) continue
      const offer = offerFor(home.requirement, seat, 'now')
      if (offer === undefined) continue
      const { environment, count } = offer
      const speed = speedOfOffer(offer, item.emulationSpeed)
      const away = transferMs(inputs ?? NO_INPUTS, node.peerId)
      found.push({
        node,
        environment,
        speed,
        transferMs: away,
        // How many processors are free on one of its machines is not known here.
        forMs: away + runMs(item, speed, need.cpus),
        strength: 0,
        share: count / Math.max(1, node.bundle?.slots ?? 1),
        kindId: kind.id,
        place,
      })
    }
    return found
  }

  #candidateOf(
    item: Item,
    { node, kind, place }: Seat,
    { share, cpus }: { readonly share: number; readonly cpus: number },
  ): Candidate {
    const away = transferMs(item.inputs ?? NO_INPUTS, node.peerId)
    const speed = this.#parts.profiles.speedOf(item.home.requirement, kind, item.emulationSpeed)
    return {
      node,
      environment: undefined,
      speed,
      transferMs: away,
      forMs: away + runMs(item, speed, cpus),
      strength: kind.strength,
      share,
      kindId: kind.id,
      place,
    }
  }

  #orderOn({ rooms }: Kind): 'roomiest' | 'tightest' {
    return this.#parts.queues.largest.orderOn(rooms.largestCpus)
  }

  // ---- around reservations

  /** Only nodes that are kept for a big job are free: a short job may use one before that. */
  #behindReserved(item: Item, barred: ReadonlySet<string>): Choice {
    const { home, estimate } = item
    const { moment } = this.#ledger
    const { reservations, profiles } = this.#parts
    let kept: { node: NodeEntry; atMs: number } | undefined
    for (const { node, atMs } of reservations.all) {
      const seat = profiles.seatOf(node)
      if (seat === undefined || barred.has(node.peerId)) continue
      const environment = this.#environmentAt(home, node)
      if (environment === undefined) continue
      const away = transferMs(item.inputs ?? NO_INPUTS, node.peerId)
      const speed = profiles.speedOf(home.requirement, seat.kind, item.emulationSpeed)
      const endMs = moment.nowMs + away + estimate.durationP90Ms / speed
      if (estimate.sampleCount > 0 && endMs <= atMs) return { kind: 'start', node, environment }
      kept ??= { node, atMs }
    }
    if (kept === undefined || !hasRoomAside(home)) return { kind: 'none' }
    const { node, atMs } = kept
    const untilMs = Math.max(atMs, moment.nowMs + STEP_MS)
    const why = { node, atMs, untilMs, finishAtMs: Number.POSITIVE_INFINITY } as const
    return { kind: 'aside', why: { kind: 'reserved', ...why } }
  }

  // ---- what others ask

  /** Whether the item, which is set aside, may do better on a node that has changed. */
  isBetter(item: Item, why: Aside, { node, kind, free }: Seat): boolean {
    const { inputs, home, emulationSpeed } = item
    if (why.node === node) return true
    switch (why.kind) {
      case 'held-for': {
        const speed = this.#parts.profiles.speedOf(home.requirement, kind, emulationSpeed)
        const away = transferMs(inputs ?? NO_INPUTS, node.peerId)
        const forMs = away + runMs(item, speed, free?.cpus ?? 0)
        return this.#ledger.moment.nowMs + forMs <= why.finishAtMs
      }
      case 'near-inputs':
        return inputs?.holders.has(node.peerId) === true
      case 'reserved':
        return !this.#parts.reservations.has(node)
    }
  }

  /** Undefined for a job that is not queued. O(jobs of its class). */
  stateOf(job: Job): PlaceState | undefined {
    const item = this.#parts.queues.itemOf(job)
    if (item === undefined) return undefined
    const { home } = item
    const why = home.aside.get(item)
    if (why !== undefined) {
      const { kind, node, untilMs, atMs } = why
      return { kind: kind === 'reserved' ? 'behind-reserved' : kind, node, untilMs, atMs }
    }
    const reservation = this.#parts.reservations.of(home)
    const { score } = this.#parts.scores
    if (reservation !== undefined && home.first(score) === item)
      return { kind: 'reserved', node: reservation.node, atMs: reservation.atMs }
    let n = 1
    let of = 0
    let ahead: string | undefined
    for (const other of home.all()) {
      of += 1
      if (other === item || compareItems(other, item, score) > 0) continue
      n += 1
      if (other.user !== item.user && score(other.user) < score(item.user)) ahead ??= other.user
    }
    return ahead === undefined
      ? { kind: 'position', n, of }
      : { kind: 'share', user: item.user, ahead, n, of }
  }
}

/** Of those that end as soon as each other the one with the most room. */
const isSooner = (a: Candidate, b: Candidate): boolean =>
  a.forMs === b.forMs ? a.share > b.share : a.forMs < b.forMs

/** The earliest end; of ties the weakest node, then the largest free share. Share comes first for a job of which nothing was learnt. */
function bestOf(candidates: readonly Candidate[], { estimate }: Item): Candidate | undefined {
  let soonestMs = Number.POSITIVE_INFINITY
  for (const { forMs } of candidates) soonestMs = Math.min(soonestMs, forMs)
  let best: Candidate | undefined
  for (const candidate of candidates) {
    if (candidate.forMs > soonestMs * TIE_FACTOR) continue
    if (best === undefined || compare(candidate, best, estimate.sampleCount > 0) < 0)
      best = candidate
  }
  return best
}

function compare(a: Candidate, b: Candidate, isLearnt: boolean): number {
  const byStrength = a.strength - b.strength
  const byShare = b.share - a.share
  return (
    (isLearnt ? byStrength || byShare : byShare || byStrength) ||
    a.kindId - b.kindId ||
    a.place - b.place
  )
}
