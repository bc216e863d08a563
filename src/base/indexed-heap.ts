/** A binary heap whose elements store their own index, so any element can be removed or reordered in O(log n). */

/** An element of an `IndexedHeap`. It can be in only one heap at a time. */
export interface HeapMember {
  /** The element's index, maintained by the heap; -1 if it is in none. */
  heapAt: number
}

export class IndexedHeap<T extends HeapMember> {
  readonly #members: T[] = []
  readonly #compare: (a: T, b: T) => number

  /** `compare` is negative when `a` goes before `b`; it must be a total order for the heap to be deterministic. */
  constructor(compare: (a: T, b: T) => number) {
    this.#compare = compare
  }

  get size(): number {
    return this.#members.length
  }
  get first(): T | undefined {
    return this.#members[0]
  }
  /** All elements, unsorted. */
  get members(): readonly T[] {
    return this.#members
  }

  add(member: T): void {
    member.heapAt = this.#members.length
    this.#members.push(member)
    this.#rise(member)
  }

  remove(member: T): void {
    const at = member.heapAt
    if (at < 0 || this.#members[at] !== member) return
    member.heapAt = -1
    const last = this.#members.pop()
    if (last === undefined || last === member) return
    last.heapAt = at
    this.#members[at] = last
    this.moved(last)
  }

  /** Restores heap order after the element's sort key has changed. */
  moved(member: T): void {
    this.#rise(member)
    this.#sink(member)
  }

  /** Returns the first `count` elements in order without removing them. O(count²), so keep `count` small. */
  some(count: number): T[] {
    const found: T[] = []
    const open: T[] = this.#members.slice(0, 1)
    while (found.length < count) {
      let next: T | undefined
      for (const member of open)
        if (next === undefined || this.#compare(member, next) < 0) next = member
      if (next === undefined) break
      open.splice(open.indexOf(next), 1)
      found.push(next)
      for (const at of [2 * next.heapAt + 1, 2 * next.heapAt + 2]) {
        const below = this.#members[at]
        if (below !== undefined) open.push(below)
      }
    }
    return found
  }

  #rise(member: T): void {
    let at = member.heapAt
    while (at > 0) {
      const above = (at - 1) >>> 1
      const parent = this.#members[above]
      if (parent === undefined || this.#compare(parent, member) <= 0) break
      this.#members[at] = parent
      parent.heapAt = at
      at = above
    }
    this.#members[at] = member
    member.heapAt = at
  }

  #sink(member: T): void {
    let at = member.heapAt
    for (;;) {
      let below = 2 * at + 1
      let child = this.#members[below]
      if (child === undefined) break
      const other = this.#members[below + 1]
      if (other !== undefined && this.#compare(other, child) < 0) {
        below += 1
        child = other
      }
      if (this.#compare(member, child) <= 0) break
      this.#members[at] = child
      child.heapAt = at
      at = below
    }
    this.#members[at] = member
    member.heapAt = at
  }
}

interface Deadline<K> extends HeapMember {
  readonly key: K
  readonly seq: number
  atMs: number
}

/** A priority queue of keys by deadline. Ties are broken by insertion order. */
export class DeadlineQueue<K> {
  readonly #heap = new IndexedHeap<Deadline<K>>((a, b) => a.atMs - b.atMs || a.seq - b.seq)
  readonly #byKey = new Map<K, Deadline<K>>()
  #seq = 0

  get size(): number {
    return this.#heap.size
  }
  /** The earliest deadline, or infinity if there is none. */
  get nextMs(): number {
    return this.#heap.first?.atMs ?? Number.POSITIVE_INFINITY
  }

  has(key: K): boolean {
    return this.#byKey.has(key)
  }

  timeOf(key: K): number | undefined {
    return this.#byKey.get(key)?.atMs
  }

  set(key: K, atMs: number): void {
    const known = this.#byKey.get(key)
    if (known !== undefined) {
      known.atMs = atMs
      this.#heap.moved(known)
      return
    }
    const deadline = { key, atMs, seq: (this.#seq += 1), heapAt: -1 }
    this.#byKey.set(key, deadline)
    this.#heap.add(deadline)
  }

  delete(key: K): void {
    const known = this.#byKey.get(key)
    if (known === undefined) return
    this.#byKey.delete(key)
    this.#heap.remove(known)
  }

  /** Removes and returns the keys that are due, earliest first. */
  takeDue(nowMs: number): K[] {
    const due: K[] = []
    for (let first = this.#heap.first; first !== undefined; first = this.#heap.first) {
      if (first.atMs > nowMs) break
      this.delete(first.key)
      due.push(first.key)
    }
    return due
  }
}
