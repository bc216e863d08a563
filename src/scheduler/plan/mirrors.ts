/**
 * Grants, resizes and ends mirrors, by which idle workers run the waiting compiles of a build (ADR 74).
 *
 * A mirror reserves nothing: jobs are placed as if it did not exist, and its worker gives them its CPUs at once. Mirrors
 * are not journaled. Each message lists all of them, so a restart of this node ends them.
 */
import { derivedId } from '../../base/random.ts'
import { LENDERS_MAX } from '../../wire/jobs/lending.ts'
import type { NodeRef } from '../../wire/work/journal-records.ts'
import type { AttemptLenders } from '../../wire/work/work-messages.ts'
import { lenderTestOf, mayLend } from '../match/lending-rules.ts'
import { isFastEnough, lendersOf, type Lender } from '../nodes/lenders.ts'
import { executingNodeOf, isAttemptLive, type Attempt } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import { barredNodesOf } from '../state/verification-history.ts'
import { divideIdleCpus, type CpuDemand } from './divide-idle-cpus.ts'

/** How often the idle CPUs are divided again while a build wants or has lenders. */
const PLAN_MS = 250
/** How long a mirror outlasts its use, since a new one must fetch its files again. */
export const LINGER_MS = 10_000
/** A mirror that its worker has not reported within this time has failed. */
const CONFIRM_MS = 10_000
/** Delays before a lender is asked again after successive failures of its mirrors of one build. */
const RETRY_MS = [1_000, 5_000, 30_000, 120_000] as const

export interface Mirror {
  readonly id: string
  readonly build: Attempt
  readonly lender: NodeRef
  /** The child that is the lender, or leads to it. */
  readonly via: NodeEntry
  readonly grantedAtMs: number
  /** The number of lent CPUs, which may be 0 while the mirror lingers. */
  cpus: number
  isConfirmed: boolean
  usedAtMs: number
}

interface Failures {
  readonly count: number
  readonly error: string
  readonly notBeforeMs: number
}

/** The lending of one attempt. */
interface Loan {
  readonly build: Attempt
  /** By the lender's peer id. */
  readonly mirrors: Map<string, Mirror>
  /** Every worker that has had a mirror, with the failures of its mirrors. */
  readonly lenders: Map<string, Failures | undefined>
}

export class MirrorPlanner {
  readonly #context: SchedulerContext
  readonly #loans = new WeakMap<Attempt, Loan>()
  /** The loans that have a demand or a mirror. */
  readonly #active = new Set<Loan>()
  /** The loans that have a mirror. A busy farm has none, so events and messages visit no loan. */
  readonly #served = new Set<Loan>()
  readonly #mirrorsVia = new Map<NodeEntry, Set<Mirror>>()
  /** The host programs whose digests decide which workers may lend. */
  tools: readonly string[] = []
  #grantCount = 0
  #nextMs = 0

  constructor(context: SchedulerContext) {
    this.#context = context
  }

  get nextDeadlineMs(): number {
    return this.seeksLenders ? this.#nextMs : Number.POSITIVE_INFINITY
  }

  get seeksLenders(): boolean {
    return this.#active.size > 0
  }

  mirrorsVia(node: NodeEntry): Mirror[] {
    return [...(this.#mirrorsVia.get(node) ?? [])]
  }

  mirrorsOf(build: Attempt): Mirror[] {
    return [...(this.#loans.get(build)?.mirrors.values() ?? [])]
  }

  /** Returns the idle workers among `lenders` that may not lend to the build, each with the reason. */
  objectionsOf(
    build: Attempt,
    lenders: ReadonlyMap<string, Lender>,
  ): { readonly name: string; readonly reason: string }[] {
    const loan = this.#loans.get(build)
    const home = lenders.get(executingNodeOf(build).peerId)
    if (loan === undefined || home === undefined) return []
    const objectionTo = this.#judgeOf(loan, home)
    return [...lenders.values()].flatMap((lender) => {
      const reason = lender !== home && lender.idleCpus ? objectionTo(lender) : undefined
      const name = this.#context.recordOf(lender.peerId)?.name ?? lender.peerId
      return reason === undefined ? [] : { name, reason }
    })
  }

  /** Returns the lenders of the attempts whose leases the node holds. */
  lendersFor({ peerId }: NodeEntry): AttemptLenders[] {
    return [...this.#served]
      .filter(({ build }) => build.node.peerId === peerId)
      .map(({ build, mirrors }) => ({
        attempt: build.id,
        nodes: [...mirrors.values()].map(({ lender }) => lender),
      }))
  }

  /** Runs after all jobs have got their CPUs. O(1) between two divisions while there is no mirror. */
  plan(): void {
    const { marks, eventTime, nodes } = this.#context
    if (marks.borrowers.size === 0 && !this.seeksLenders) return
    const didSeek = this.seeksLenders
    for (let build = marks.borrowers.take(); build !== undefined; build = marks.borrowers.take())
      this.#active.add(this.#loanOf(build))
    const isDue = eventTime.nowMs >= this.#nextMs
    for (const loan of isDue ? this.#active : this.#served)
      if (!isAttemptLive(loan.build) || !mayLend(loan.build)) this.#close(loan)
    if (isDue) {
      this.#nextMs = eventTime.nowMs + PLAN_MS
      this.#divide()
    }
    if (!this.seeksLenders) this.tools = []
    if (didSeek !== this.seeksLenders)
      for (const node of nodes.values()) if (node.bundle !== undefined) this.#context.tell(node)
  }

  #loanOf(build: Attempt): Loan {
    const known = this.#loans.get(build)
    if (known !== undefined) return known
    // After a restart of this node, only the build's worker knows the earlier lenders.
    const earlier = build.load?.lending?.lenders ?? []
    const lenders = new Map(earlier.map(({ peerId }) => [peerId, undefined]))
    const loan: Loan = { build, mirrors: new Map(), lenders }
    this.#loans.set(build, loan)
    return loan
  }

  #close(loan: Loan): void {
    for (const mirror of loan.mirrors.values()) this.#end(loan, mirror)
    this.#active.delete(loan)
  }

  #divide(): void {
    this.#hearReports()
    const lenders = lendersOf(this.#context)
    const idle = [...lenders.values()].filter(({ idleCpus = 0 }) => idleCpus > 0)
    const all = [...this.#active]
    this.tools = [...new Set(all.flatMap(({ build }) => Object.keys(build.userland?.tools ?? {})))]
    const loans = idle.length === 0 ? [...this.#served] : all
    const demands = loans.map((loan) => this.#demandOf(loan, lenders, idle))
    const shares = divideIdleCpus(
      new Map(idle.map(({ peerId, idleCpus = 0 }) => [peerId, idleCpus])),
      demands,
    )
    for (const [at, loan] of loans.entries()) {
      for (const [peerId, cpus] of shares[at] ?? []) {
        const lender = lenders.get(peerId)
        if (lender !== undefined) this.#allot(loan, lender, cpus)
      }
    }
    for (const loan of all) this.#endUnused(loan)
  }

  /** Ends the mirrors that have ended on their workers, or have never arrived there. */
  #hearReports(): void {
    const { nowMs } = this.#context.eventTime
    for (const [via, mirrors] of this.#mirrorsVia) {
      const told = new Map(via.lending?.mirrors?.map((one) => [one.attempt, one]))
      for (const mirror of mirrors) {
        const report = told.get(mirror.id)
        if (report?.ended !== undefined) this.#fail(mirror, report.ended)
        else if (report !== undefined) mirror.isConfirmed = true
        else if (mirror.isConfirmed || nowMs - mirror.grantedAtMs >= CONFIRM_MS)
          this.#fail(mirror, 'it did not answer')
      }
    }
  }

  #fail(mirror: Mirror, error: string): void {
    const loan = this.#loanOf(mirror.build)
    const count = (loan.lenders.get(mirror.lender.peerId)?.count ?? 0) + 1
    const delayMs = RETRY_MS[Math.min(count, RETRY_MS.length) - 1] ?? 0
    const notBeforeMs = this.#context.eventTime.nowMs + delayMs
    loan.lenders.set(mirror.lender.peerId, { count, error, notBeforeMs })
    this.#end(loan, mirror)
  }

  /** Returns a function that says why a worker may not get or keep a mirror of the build, or else undefined. */
  #judgeOf(
    { build, mirrors, lenders }: Loan,
    home: Lender,
  ): (lender: Lender) => string | undefined {
    const works = build.load?.lending?.lenders ?? []
    const tooSlow = new Set(works.flatMap(({ peerId, isTooSlow }) => (isTooSlow ? peerId : [])))
    const barred = new Set([...barredNodesOf(build.job), ...build.job.avoid])
    const fits = lenderTestOf(build)
    return (lender) => {
      const { peerId, environments } = lender
      if (!environments.some(fits)) return 'it could not build the package itself'
      if (barred.has(peerId))
        return 'it has failed or refused the package, or cannot get its inputs'
      if (tooSlow.has(peerId)) return 'moving compiles to it did not pay'
      if (mirrors.has(peerId)) return undefined
      if (!isFastEnough(lender, home)) return 'it is less than half as fast'
      const failures = lenders.get(peerId)
      if (failures !== undefined && failures.notBeforeMs > this.#context.eventTime.nowMs)
        return `it is tried again later, because ${failures.error}`
      const isFull = !lenders.has(peerId) && lenders.size >= LENDERS_MAX
      return isFull ? `the package has had ${LENDERS_MAX} lenders` : undefined
    }
  }

  /** Ends the mirrors on workers that may no longer lend to the build, and describes what it may get. */
  #demandOf(loan: Loan, lenders: ReadonlyMap<string, Lender>, idle: readonly Lender[]): CpuDemand {
    const { build, mirrors } = loan
    const home = lenders.get(executingNodeOf(build).peerId)
    const objectionTo = home && this.#judgeOf(loan, home)
    const isAllowed = (lender: Lender): boolean =>
      objectionTo !== undefined && lender !== home && objectionTo(lender) === undefined
    for (const [peerId, mirror] of mirrors) {
      const lender = lenders.get(peerId)
      if (lender?.idleCpus === undefined || lender.via !== mirror.via || !isAllowed(lender))
        this.#end(loan, mirror)
    }
    const wantedCpus = wantedCpusOf(build)
    const candidates = (wantedCpus > 0 ? idle : [])
      .filter((lender) => !mirrors.has(lender.peerId) && isAllowed(lender))
      .map(({ peerId }) => peerId)
    const hasNewcomer = candidates.some((peerId) => !loan.lenders.has(peerId))
    const newMirrorsMax = LENDERS_MAX - (hasNewcomer ? loan.lenders.size : 0)
    const held = new Map([...mirrors].map(([peerId, { cpus }]) => [peerId, cpus]))
    return { wantedCpus, held, candidates, newMirrorsMax }
  }

  #allot(loan: Loan, { peerId, via }: Lender, cpus: number): void {
    const known = loan.mirrors.get(peerId)
    if (known !== undefined) {
      if (known.cpus !== cpus) this.#context.tell(via)
      known.cpus = cpus
      return
    }
    const { state, eventTime } = this.#context
    const record = this.#context.recordOf(peerId)
    if (record === undefined) return
    const { build } = loan
    const mirror: Mirror = {
      id: derivedId('a', `${build.id}/mirror/${state.epoch}/${(this.#grantCount += 1)}`, 16),
      build,
      lender: { peerId, name: record.name },
      via,
      grantedAtMs: eventTime.nowMs,
      cpus,
      isConfirmed: false,
      usedAtMs: eventTime.nowMs,
    }
    loan.mirrors.set(peerId, mirror)
    this.#served.add(loan)
    if (!loan.lenders.has(peerId)) loan.lenders.set(peerId, undefined)
    this.#mirrorsVia.set(via, (this.#mirrorsVia.get(via) ?? new Set()).add(mirror))
    this.#changed(mirror)
  }

  #endUnused(loan: Loan): void {
    const { build, mirrors } = loan
    const { nowMs } = this.#context.eventTime
    const isWanted = wantedCpusOf(build) > 0
    for (const mirror of mirrors.values()) {
      if (isWanted && mirror.cpus > 0) mirror.usedAtMs = nowMs
      else if (nowMs - mirror.usedAtMs >= LINGER_MS) this.#end(loan, mirror)
    }
    if (!isWanted && mirrors.size === 0) this.#active.delete(loan)
  }

  #end(loan: Loan, mirror: Mirror): void {
    loan.mirrors.delete(mirror.lender.peerId)
    if (loan.mirrors.size === 0) this.#served.delete(loan)
    const others = this.#mirrorsVia.get(mirror.via)
    others?.delete(mirror)
    if (others?.size === 0) this.#mirrorsVia.delete(mirror.via)
    this.#changed(mirror)
  }

  #changed({ build, via }: Mirror): void {
    // The build's worker goes first, so that it knows a lender when that dials it.
    this.#context.tell(build.node)
    this.#context.tell(via)
  }
}

const wantedCpusOf = ({ state, load }: Attempt): number =>
  state === 'building' ? (load?.lending?.wantedCpus ?? 0) : 0
