/**
 * Lists a node's resizable attempts and computes how many CPUs each is guaranteed. User-set counts come first, then big
 * jobs, which together get at most `CRITICAL_JOB_CPU_FRACTION` of the machine.
 */
import { CRITICAL_JOB_CPU_FRACTION, type CriticalPathJob, type CpuClaims } from './claims.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import { cpuRangeOf, type CpuRange } from '../state/cpu-range.ts'
import { isAttemptLive, type Attempt } from '../state/model.ts'
import type { CpuClaim, NodeEntry, RelayedLease } from '../state/node-entry.ts'
import { hasNoChildWorkers } from '../tree/subtree-offer.ts'

/** A resizable attempt or relayed lease, with its CPU count on a node. */
export interface CpuHolder {
  readonly of: Attempt | RelayedLease
  readonly min: number
  readonly max: number
  readonly cpus: number
  /** Number of CPUs that other jobs cannot take away; `min` unless the job is big or has a user-set count. */
  readonly floor: number
  readonly claim: CpuClaim['why'] | undefined
  /** Set if this is a long job on the critical path of a request that this node coordinates. */
  readonly big: CriticalPathJob | undefined
}

export class CpuHolders {
  readonly #context: SchedulerContext
  readonly #claims: CpuClaims

  constructor(context: SchedulerContext, claims: CpuClaims) {
    this.#context = context
    this.#claims = claims
  }

  areOn(node: NodeEntry): boolean {
    for (const _ of this.#malleable(node)) return true
    return false
  }

  /** Returns the node's resizable attempts, each with its guaranteed CPU count. */
  on(node: NodeEntry): CpuHolder[] {
    const holders = [...this.#malleable(node)]
    if (holders.length === 0) return holders
    // Attempts without a claim keep their CPUs until they end.
    let room = node.capacity.cpus
    for (const { claim, min } of holders) if (claim !== undefined) room -= min
    let roomForBig = Math.floor(node.capacity.cpus * CRITICAL_JOB_CPU_FRACTION)
    for (const { claim, min } of holders) if (claim === 'big') roomForBig -= min
    const floors = new Map<CpuHolder, number>()
    for (const holder of holders.toSorted(compareCpuPrecedence)) {
      const { min, max, claim } = holder
      if (claim === undefined || room <= 0) break
      const most = claim === 'person' ? max - min : Math.min(max - min, roomForBig)
      const given = Math.max(0, Math.min(room, most))
      room -= given
      if (claim === 'big') roomForBig -= given
      floors.set(holder, min + given)
    }
    return holders.map((holder) => ({ ...holder, floor: floors.get(holder) ?? holder.floor }))
  }

  *#malleable(node: NodeEntry): Generator<CpuHolder> {
    if (node.bundle !== undefined) return
    for (const attempt of node.attempts) {
      if (!isAttemptLive(attempt)) continue
      const { min, max, asked } = cpuRangeOf(attempt.job)
      const { allotted: cpus } = attempt
      if (max <= min && cpus === min && asked === undefined) continue
      const big = asked === undefined ? this.#claims.bigOf(attempt, node) : undefined
      const claim = asked !== undefined ? 'person' : big === undefined ? undefined : 'big'
      const most = asked === undefined ? usableOf({ min, max }, attempt) : max
      yield { of: attempt, min, max: most, cpus, floor: min, claim, big }
    }
    if (node.relayed.size === 0 || hasNoChildWorkers(this.#context)) return
    for (const relayed of node.relayed.values()) {
      const { terms } = relayed.lease ?? {}
      const { claim, reserved } = relayed
      if (terms === undefined || relayed.finished !== undefined) continue
      const isAsked = claim?.why === 'person'
      const min = isAsked ? Math.min(terms.cpusMin, claim.cpus) : terms.cpusMin
      const max = isAsked ? claim.cpus : terms.cpusMax
      if ((max <= min && reserved.cpus === min && !isAsked) || reserved.cpus === 0) continue
      const { cpus } = reserved
      const most = isAsked ? max : usableOf({ min, max }, relayed)
      yield { of: relayed, min, max: most, cpus, floor: min, claim: claim?.why, big: undefined }
    }
  }
}

/** A build with the largest job count is allotted only what it uses, since its worker lends it idle CPUs anyway. */
const usableOf = ({ min, max }: CpuRange, { load }: Attempt | RelayedLease): number =>
  Math.max(min, Math.min(max, load?.wantedCpus ?? max))

/** Orders attempts by CPU priority: user-set CPU counts, then critical-path jobs (longest first), then all others. */
export function compareCpuPrecedence(a: CpuHolder, b: CpuHolder): number {
  const rankOfClaim = ({ claim }: CpuHolder): number =>
    claim === 'person' ? 2 : claim === 'big' ? 1 : 0
  return rankOfClaim(b) - rankOfClaim(a) || (b.big?.pathMs ?? 0) - (a.big?.pathMs ?? 0)
}
