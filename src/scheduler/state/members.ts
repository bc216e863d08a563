/**
 * Nodes below this node's children, and the child that each is reached by. Volatile: every child reports them again
 * when it connects.
 */
import type { PeerRecord } from '../../wire/trust/peer-record.ts'

/** The number of nodes that are remembered below all children together. */
const MEMBERS_MAX = 100_000
/** Other children that told of one node before; of more the oldest word is forgotten. */
const EARLIER_MAX = 8

export interface Member {
  readonly record: PeerRecord
  /** Peer id of its own parent. */
  readonly parent: string
  /** The child of this node that leads to it. */
  readonly via: string
}

/** A child's report of the nodes below it. */
export interface Below {
  /** The report replaces all earlier ones of the child. */
  readonly isWhole: boolean
  readonly added: readonly { readonly record: PeerRecord; readonly parent: string }[]
  readonly gone: readonly string[]
  /** Of those the ones that the child has forgotten. */
  readonly forgotten?: readonly string[] | undefined
}

export class Members {
  readonly #members = new Map<string, Member>()
  /**
   * Earlier reports of other children that were not taken back, the oldest first. Reports of a move arrive by two ways
   * and in any order: when the last one is taken back, the one before it holds.
   */
  readonly #earlier = new Map<string, Member[]>()
  readonly #stores = new Set<Member>()

  of(peerId: string): Member | undefined {
    return this.#members.get(peerId)
  }

  get all(): IterableIterator<Member> {
    return this.#members.values()
  }

  /** Members with the role `store`. */
  get stores(): ReadonlySet<Member> {
    return this.#stores
  }

  take(child: string, { isWhole, added, gone }: Below): void {
    if (isWhole) this.forget(child)
    for (const peerId of gone) this.#takeBack(peerId, child)
    for (const { record, parent } of added) {
      this.#takeBack(record.peerId, child)
      // The newest report holds: the node has moved.
      const before = this.#members.get(record.peerId)
      if (before !== undefined) {
        this.#remove(before)
        const earlier = [...(this.#earlier.get(record.peerId) ?? []), before]
        this.#earlier.set(record.peerId, earlier.slice(-EARLIER_MAX))
      }
      if (this.#members.size < MEMBERS_MAX) this.#add({ record, parent, via: child })
    }
  }

  /** The child has disconnected. Returns the members that can no longer be reached. */
  forget(child: string): Member[] {
    const gone: Member[] = []
    for (const [peerId, member] of [...this.#members]) {
      if (member.via !== child && !this.#earlier.has(peerId)) continue
      this.#takeBack(peerId, child)
      if (!this.#members.has(peerId)) gone.push(member)
    }
    return gone
  }

  #takeBack(peerId: string, child: string): void {
    const earlier = this.#earlier.get(peerId)?.filter(({ via }) => via !== child) ?? []
    const current = this.#members.get(peerId)
    if (current?.via === child) {
      this.#remove(current)
      const last = earlier.pop()
      if (last !== undefined) this.#add(last)
    }
    if (earlier.length === 0) this.#earlier.delete(peerId)
    else this.#earlier.set(peerId, earlier)
  }

  #add(member: Member): void {
    this.#members.set(member.record.peerId, member)
    if (member.record.roles.includes('store')) this.#stores.add(member)
  }

  #remove(member: Member): void {
    this.#members.delete(member.record.peerId)
    this.#stores.delete(member)
  }
}
