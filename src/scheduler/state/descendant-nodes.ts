/** Nodes below this node's children, and the child that each is reached by. Volatile: every child reports them again when it connects. */
import type { PeerRecord } from '../../wire/trust/peer-record.ts'

/** Maximum total number of descendants tracked. */
const MEMBERS_MAX = 100_000
/** Maximum number of superseded routes kept per node; the oldest is dropped. */
const EARLIER_MAX = 8

export interface DescendantNode {
  readonly record: PeerRecord
  /** Peer id of the member's parent. */
  readonly parent: string
  /** Peer id of the child through which the member is reached. */
  readonly via: string
}

export interface SubtreeMembersReport {
  /** Whether the report replaces all of the child's earlier reports. */
  readonly isWhole: boolean
  readonly added: readonly { readonly record: PeerRecord; readonly parent: string }[]
  readonly gone: readonly string[]
  /** The subset of `gone` that the child has removed permanently. */
  readonly forgotten?: readonly string[] | undefined
}

export class DescendantNodes {
  readonly #members = new Map<string, DescendantNode>()
  /**
   * Superseded routes through other children, oldest first. When a node moves, its old and new ancestors report in any
   * order, so withdrawing the latest route restores the previous one.
   */
  readonly #earlier = new Map<string, DescendantNode[]>()
  readonly #stores = new Set<DescendantNode>()

  of(peerId: string): DescendantNode | undefined {
    return this.#members.get(peerId)
  }

  get all(): IterableIterator<DescendantNode> {
    return this.#members.values()
  }

  get size(): number {
    return this.#members.size
  }

  get stores(): ReadonlySet<DescendantNode> {
    return this.#stores
  }

  take(child: string, { isWhole, added, gone }: SubtreeMembersReport): void {
    if (isWhole) this.forget(child)
    for (const peerId of gone) this.#takeBack(peerId, child)
    for (const { record, parent } of added) {
      this.#takeBack(record.peerId, child)
      // The node has moved; the newest report wins.
      const before = this.#members.get(record.peerId)
      if (before !== undefined) {
        this.#remove(before)
        const earlier = [...(this.#earlier.get(record.peerId) ?? []), before]
        this.#earlier.set(record.peerId, earlier.slice(-EARLIER_MAX))
      }
      if (this.#members.size < MEMBERS_MAX) this.#add({ record, parent, via: child })
    }
  }

  /** Removes the routes through a disconnected child. Returns the members that are now unreachable. */
  forget(child: string): DescendantNode[] {
    const gone: DescendantNode[] = []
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

  #add(member: DescendantNode): void {
    this.#members.set(member.record.peerId, member)
    if (member.record.roles.includes('store')) this.#stores.add(member)
  }

  #remove(member: DescendantNode): void {
    this.#members.delete(member.record.peerId)
    this.#stores.delete(member)
  }
}
