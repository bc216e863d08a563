/** The store paths that hold for one user only (ADR 20). They are a cache: a client sends a forgotten one again. */
import { BoundedMap } from '../../base/bounded-map.ts'
import { withLenders } from '../../wire/jobs/lending.ts'
import type { PathDecision, Supplier } from '../../wire/jobs/path-decisions.ts'
import { STATISTICS_PER_RECORD_MAX, type JournalRecord } from '../../wire/work/journal-records.ts'
import { memberOfUser } from './admission-limits.ts'
import { hashPartOfDecision } from './path-decisions.ts'

/** At about 800 bytes each. */
export const MEMBER_PRIVATE_PATHS_MAX = 20_000
export const PRIVATE_PATHS_MAX = 100_000

interface Held {
  readonly owner: Supplier
  readonly decision: PathDecision
}

const memberOf = ({ user, holder = '' }: Supplier): string => `${holder} ${memberOfUser(user)}`

export class PrivatePaths {
  /** Each member's paths by user and hash part, oldest first. */
  readonly #byMember = new Map<string, BoundedMap<string, Held>>()

  find(owner: Supplier, hash: string): PathDecision | undefined {
    return this.#byMember.get(memberOf(owner))?.get(`${hash} ${owner.user}`)?.decision
  }

  countOf(owner: Supplier): number {
    return this.#keysOf(owner).length
  }

  #keysOf(owner: Supplier): string[] {
    const held = [...(this.#byMember.get(memberOf(owner)) ?? [])]
    return held.flatMap(([key, one]) => (one.owner.user === owner.user ? key : []))
  }

  /** When the table is full, the member with the most paths loses its oldest. */
  add(owner: Supplier, decisions: readonly PathDecision[]): void {
    const held = this.#byMember.get(memberOf(owner)) ?? new BoundedMap(MEMBER_PRIVATE_PATHS_MAX)
    this.#byMember.set(memberOf(owner), held)
    for (const decision of decisions)
      held.setNewest(`${hashPartOfDecision(decision)} ${owner.user}`, { owner, decision })
    const all = [...this.#byMember]
    const count = all.reduce((sum, [, { size }]) => sum + size, 0)
    for (let excess = count - PRIVATE_PATHS_MAX; excess > 0; excess -= 1) {
      const [member, most] = all.reduce((a, b) => (b[1].size > a[1].size ? b : a))
      most.delete(most.keys().next().value ?? '')
      if (most.size === 0) this.#byMember.delete(member)
    }
  }

  forget(owner: Supplier): void {
    const held = this.#byMember.get(memberOf(owner))
    for (const key of this.#keysOf(owner)) held?.delete(key)
    if (held?.size === 0) this.#byMember.delete(memberOf(owner))
  }

  /** Forgets the paths of that member, and all those of each member for whom it has built one since that time. */
  revoke(peerId: string, sinceWall: number): void {
    const isAffected = ({ owner, decision: { built } }: Held): boolean =>
      owner.holder === peerId ||
      (built !== undefined &&
        withLenders(built).some(({ by, atWall }) => by === peerId && atWall >= sinceWall))
    for (const [member, held] of this.#byMember)
      if (held.values().some(isAffected)) this.#byMember.delete(member)
  }

  clear(): void {
    this.#byMember.clear()
  }

  *records(atWall: number): Generator<JournalRecord> {
    for (const held of this.#byMember.values())
      for (const ofUser of Map.groupBy(held.values(), ({ owner }) => owner.user).values()) {
        const decisions = ofUser.map(({ decision }) => decision)
        if (ofUser[0]) yield* recordsOfPrivatePaths(ofUser[0].owner, decisions, atWall)
      }
  }
}

/** Returns the journal records that add these decisions, or with null, that forget all of the owner's. */
export function* recordsOfPrivatePaths(
  owner: Supplier,
  all: readonly PathDecision[] | null,
  atWall: number,
): Generator<JournalRecord> {
  for (let at = 0; at < (all?.length ?? 1); at += STATISTICS_PER_RECORD_MAX) {
    const privatePaths = { owner, decisions: all && all.slice(at, at + STATISTICS_PER_RECORD_MAX) }
    yield { type: 'learnt', isFirst: false, estimates: [], usage: [], privatePaths, atWall }
  }
}
